//! The soak's encrypted buckets: the objects of one expire, and those of the other are replicated.

use std::fs::{self, File};
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::{LIMIT, await_true};
use crate::s3::Request;
use crate::server::{Launch, Layout, Server};
use crate::slow::succeeded;
use crate::{clients, command, random};

const OBJECT_BYTES: [usize; 3] = [1000, 100_000, 700_000];
const RULES: &str =
    r#"{"Rules":[{"ID":"all","Status":"Enabled","Expiration":{"Date":"2020-01-01T00:00:00Z"}}]}"#;

pub(super) fn environment() -> [(&'static str, String); 5] {
    [
        ("BASALT_MEMORY", "512MiB".to_owned()),
        ("BASALT_CORES", "1".to_owned()),
        ("MINIO_BROWSER", "off".to_owned()),
        ("MINIO_SCANNER_SPEED", "fast".to_owned()),
        ("MINIO_KMS_SECRET_KEY", format!("soak:{}=", "A".repeat(43))),
    ]
}

pub(super) struct Features {
    target: Launch,
    _server: Server,
}

impl Features {
    /// Starts the replication target in `folder`, on an `address` that the nodes can reach.
    pub(super) fn configure(node: &Launch, folder: &Path, address: IpAddr) -> Result<Self> {
        let mut target = Launch::new(&node.program, folder, Layout::FOUR)?;
        target.address.set_ip(address);
        target.environment.extend(environment());
        let mut server = target.start()?;
        server.await_ready(LIMIT)?;
        let url = |of: &Launch| {
            format!("http://{}:{}@{}", of.credentials.access, of.credentials.secret, of.address)
        };
        let (mc, rules) = (clients::mc_program()?, folder.join("lifecycle.json"));
        fs::write(&rules, RULES)?;
        for arguments in [
            "mb here/expiring",
            "mb --with-versioning here/replicated there/replicated",
            "encrypt set sse-s3 here/expiring",
            "encrypt set sse-s3 here/replicated",
            "ilm rule import here/expiring",
            &format!("replicate add here/replicated --remote-bucket {}/replicated", url(&target)),
        ] {
            let mut command = Command::new(&mc);
            command.arg("--config-dir").arg(folder.join("mc")).args(arguments.split(' '));
            command.env("MC_HOST_here", url(node)).env("MC_HOST_there", url(&target));
            command::output_of(&mut command, File::open(&rules)?, LIMIT)?;
        }
        Ok(Self { target, _server: server })
    }

    /// Writes new objects through one node, and waits until they have expired or reached the target.
    pub(super) fn check(&self, round: usize, [writer, reader]: [&Launch; 2]) -> Result<()> {
        let objects = OBJECT_BYTES
            .map(|bytes| (format!("{round}/{bytes}"), random::bytes(round as u64, bytes)));
        let call = |node: &Launch, request: Request<'_>| node.client(LIMIT).call(&request);
        for (key, body) in &objects {
            for bucket in ["expiring", "replicated"] {
                let answer = succeeded(call(writer, Request::new("PUT", bucket, key).body(body)))?;
                ensure!(
                    answer.header("x-amz-server-side-encryption").is_some(),
                    "{key} is not encrypted"
                );
            }
        }
        for (key, body) in &objects {
            let exists = |node, bucket| match call(node, Request::new("GET", bucket, key)) {
                Ok(answer) if answer.status == 404 => Ok(false),
                answer => {
                    ensure!(succeeded(answer)?.body == *body, "{bucket}/{key} has wrong bytes");
                    Ok(true)
                }
            };
            ensure!(exists(reader, "replicated")?, "{key} is missing");
            await_true(&format!("{key} is replicated"), || exists(&self.target, "replicated"))?;
            await_true(&format!("{key} has expired"), || Ok(!exists(reader, "expiring")?))?;
        }
        Ok(())
    }
}
