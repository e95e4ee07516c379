//! How many frames the nodes of a cluster send each other for one small request.
//!
//! The protocol needs two frames per node and round: a request and a reply. Background traffic is
//! measured first and subtracted.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::deployment::metrics;
use super::load::send_once;
use crate::chaos::sum_of;
use crate::fleet::Fleet;
use crate::random;
use crate::s3::Request;

const BUCKET: &str = "bench-messages";
const REQUESTS: u64 = 1_000;
const BYTES: usize = 4 << 10;
const TIMEOUT: Duration = Duration::from_secs(60);
/// What a request leaves to be done afterwards is over within this.
const AFTERWARDS: Duration = Duration::from_secs(3);

/// Asks the first node for each kind of request, one after the other, and tells what that took.
pub(super) fn measure(fleet: &Fleet) -> Result<String> {
    let mut client = fleet.launches[0].client(TIMEOUT);
    client.make_bucket(BUCKET)?;
    let body = random::bytes(4, BYTES);
    let idle = per_second(fleet)?;
    let others = (fleet.shape.nodes - 1) as f64;
    let mut text = String::from(
        "| 4 KiB, one after the other | rounds | frames | of each other node | drives asked |\n\
         |---|---:|---:|---:|---:|\n",
    );
    // A PUT looks, proposes, and tells what was decided.
    for (method, rounds) in [("PUT", 3), ("GET", 1), ("HEAD", 1)] {
        let (start, before) = (Instant::now(), Sent::read(fleet)?);
        for number in 0..REQUESTS {
            let key = format!("key/{number}");
            let request = Request::new(method, BUCKET, &key);
            let request = if method == "PUT" { request.body(&body) } else { request };
            send_once(&mut client, &request)?;
        }
        thread::sleep(AFTERWARDS);
        let sent = Sent::read(fleet)?.since(&before);
        let seconds = start.elapsed().as_secs_f64();
        let each = |sent: f64, idle: f64| (sent - idle * seconds) / REQUESTS as f64;
        let frames = each(sent.frames, idle.frames);
        let drives = each(sent.drives, idle.drives);
        let of_each = frames / others;
        text.push_str(&format!(
            "| {method} | {rounds} | {frames:.1} | {of_each:.1} | {drives:.1} |\n"
        ));
    }
    Ok(text)
}

/// What the nodes say to each other and their drives when nobody asks for anything.
fn per_second(fleet: &Fleet) -> Result<Sent> {
    let (start, before) = (Instant::now(), Sent::read(fleet)?);
    thread::sleep(2 * AFTERWARDS);
    let sent = Sent::read(fleet)?.since(&before);
    let seconds = start.elapsed().as_secs_f64();
    Ok(Sent { frames: sent.frames / seconds, drives: sent.drives / seconds })
}

/// What all nodes have sent since they started.
#[derive(Default)]
struct Sent {
    frames: f64,
    /// Requests to drives.
    drives: f64,
}

impl Sent {
    fn read(fleet: &Fleet) -> Result<Self> {
        let mut sum = Self::default();
        for launch in &fleet.launches {
            let text = metrics(launch, "node")?;
            let figure = |name| sum_of(&text, name).with_context(|| format!("no metric {name}"));
            sum.frames += figure("basalt_node_frames_sent_total")?;
            sum.drives += figure("basalt_drive_requests_total")?;
        }
        Ok(sum)
    }

    fn since(self, before: &Self) -> Self {
        Self { frames: self.frames - before.frames, drives: self.drives - before.drives }
    }
}
