//! `mc admin service` on four nodes, and checks of their logs for the preceding requests.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::Mc;
use crate::clients::job::Job;
use crate::clients::report::Checks;
use crate::fleet::Fleet;

const LIMIT: Duration = Duration::from_secs(120);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// What does not answer for so long is taken to wait.
const SILENCE: Duration = Duration::from_secs(1);
const STOPPING: &str = "stopping:";

/// The nodes have ended afterwards.
pub(crate) fn run(job: &Job<'_>, fleet: &mut Fleet, checks: &mut Checks) {
    let mc = Mc { job, bucket: format!("site/{}", job.bucket) };
    checks.check("admin service freeze", freeze(&mc, fleet));
    checks.check("admin service restart", restart(&mc, fleet));
    checks.check("admin service stop", stop(&mc, fleet));
    checks.check("no secret is logged", keep_secrets(job, fleet));
}

fn freeze(mc: &Mc<'_>, fleet: &Fleet) -> Result<String> {
    let lists = |node: usize, limit| {
        fleet.launches[node].client(limit).list_page(&mc.job.bucket, None).is_ok()
    };
    mc.line("admin service freeze site")?;
    let served: Vec<usize> = fleet.nodes().filter(|node| lists(*node, SILENCE)).collect();
    mc.line("admin service unfreeze site")?;
    ensure!(served.is_empty(), "nodes {served:?} serve while they are frozen");
    ensure!(fleet.nodes().all(|node| lists(node, LIMIT)), "a node stays frozen");
    Ok(String::new())
}

/// A node that begins to stop finds all that stopped before it serving.
fn restart(mc: &Mc<'_>, fleet: &Fleet) -> Result<String> {
    let stops = |node: &usize| fleet.server(*node).count_lines(STOPPING);
    let serves =
        |node: &usize| fleet.launches[*node].client(LIMIT).list_page(&mc.job.bucket, None).is_ok();
    thread::scope(|scope| {
        let ordered = scope.spawn(|| {
            mc.line("admin service restart site --wait --json")?;
            for node in fleet.nodes() {
                let stops = stops(&node);
                ensure!(stops == 1, "--wait returned after node {node} had stopped {stops} times");
                let listed = fleet.launches[node].client(LIMIT).list_page(&mc.job.bucket, None);
                listed.with_context(|| format!("--wait returned before node {node} served"))?;
            }
            Ok(())
        });
        let (began, mut before) = (Instant::now(), Vec::new());
        while before.len() < fleet.shape.nodes || !before.iter().all(serves) {
            ensure!(began.elapsed() < LIMIT, "only nodes {before:?} were restarted");
            if let Some(next) = fleet.nodes().find(|node| !before.contains(node) && stops(node) > 0)
            {
                ensure!(before.iter().all(serves), "node {next} stops before {before:?} serve");
                before.push(next);
            }
            thread::sleep(LOOK_INTERVAL);
        }
        ordered.join().expect("it does not panic")?;
        ensure!(before.iter().all(|node| stops(node) == 1), "a node was restarted twice");
        fleet.await_whole(LIMIT)?;
        Ok(format!("in {:.1} s", began.elapsed().as_secs_f64()))
    })
}

fn stop(mc: &Mc<'_>, fleet: &mut Fleet) -> Result<String> {
    mc.line("admin service stop site")?;
    fleet.await_end(LIMIT).map(|()| String::new())
}

/// The nodes have logged at every level.
fn keep_secrets(job: &Job<'_>, fleet: &Fleet) -> Result<String> {
    let mut log = String::new();
    for launch in &fleet.launches {
        log += &fs::read_to_string(launch.folder.join("server.log"))?;
    }
    ensure!(log.contains("AccessDenied"), "the log tells of no request");
    for secret in [&job.site.credentials.secret, super::SECRET, "Signature=", "Bearer "] {
        let line = log.lines().find(|line| line.contains(secret));
        ensure!(line.is_none(), "{line:?}");
    }
    Ok(format!("{} lines", log.lines().count()))
}
