//! Measures the operations whose cost depends on MD5: a single upload, and server-side copies.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use basalt_bench::pattern::PART_BYTES;

use super::usage::Work;
use super::{Comparison, Server};
use crate::bench::MIB;
use crate::bench::work::{BUCKET, repeat};
use crate::random;
use crate::s3::Request;

const OBJECT_BYTES: usize = 256 << 20;
const SMOKE_OBJECT_BYTES: usize = 16 << 20;
/// Requests in a turn, one after the other.
const REQUESTS: usize = 4;

pub(super) fn run(comparison: &mut Comparison<'_>) -> Result<()> {
    let bytes = if comparison.options.short { SMOKE_OBJECT_BYTES } else { OBJECT_BYTES };
    let content = random::bytes(1, bytes);
    for Server { name, running, .. } in &comparison.servers {
        let (target, parts) = (running.target(), || content.chunks(PART_BYTES as usize).map(Ok));
        repeat(target, || target.client().upload(BUCKET, "parts", parts()))
            .with_context(|| format!("uploading to {name}"))?;
    }
    let mut measure = |row, request: Request<'_>| {
        comparison.take_turns(
            row,
            |target, _| Ok(target.client()),
            |target, client, _| {
                let start = Instant::now();
                for _ in 0..REQUESTS {
                    repeat(target, || {
                        let answer = client.call(&request).map_err(std::io::Error::from)?;
                        // A copy can fail after its status 200 has been sent.
                        let text = String::from_utf8_lossy(&answer.body);
                        ensure!(answer.status == 200 && !text.contains("<Error>"), "{text}");
                        Ok(())
                    })?;
                }
                Ok(Work { amount: (REQUESTS * bytes) as f64 / MIB, elapsed: start.elapsed() })
            },
        )
    };
    let put = |key| Request::new("PUT", BUCKET, key);
    measure("PUT, one stream", put("single").body(&content))?;
    let source = |key| format!("/{BUCKET}/{key}");
    let (single, parts) = (source("single"), source("parts"));
    measure("Copy of a single PUT", put("copy").headers(&[("x-amz-copy-source", &single)]))?;
    measure("Copy of parts", put("copy").headers(&[("x-amz-copy-source", &parts)]))?;
    let onto_itself = [("x-amz-copy-source", &*parts), ("x-amz-metadata-directive", "REPLACE")];
    measure("Copy onto itself", put("parts").headers(&onto_itself))
}
