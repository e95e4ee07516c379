//! `mc admin replicate` between four nodes, which have buckets, and a single one that has none.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::replicating::wait_for;
use super::{Mc, SECRET};
use crate::clients::job::Job;
use crate::clients::report::Checks;
use crate::clients::tree;
use crate::fleet::Fleet;
use crate::server::{Launch, Layout};

const READY_LIMIT: Duration = Duration::from_secs(120);

pub(crate) fn run(job: &Job<'_>, fleet: &Fleet, checks: &mut Checks) -> Result<()> {
    let mc = Mc { job, bucket: "far/shared".to_owned() };
    let near = &fleet.launches[3];
    let mut far = Launch::new(&near.program, &job.path("far"), Layout::FOUR)?;
    far.environment.clone_from(&near.environment);
    let mut server = far.start()?;
    server.await_ready(READY_LIMIT)?;
    checks.check("admin replicate add, info", add(&mc, near, &far));
    checks.check("sites share users, buckets and objects", share(&mc, near));
    checks.check("admin replicate status, rm", part(&mc));
    Ok(())
}

fn add(mc: &Mc<'_>, near: &Launch, far: &Launch) -> Result<String> {
    for (alias, launch) in [("near", near), ("far", far)] {
        let keys = &launch.credentials;
        mc.run(&["alias", "set", alias, &launch.endpoint(), &keys.access, &keys.secret])?;
    }
    mc.line("admin replicate add near far")?;
    mc.says("admin replicate info far", &near.endpoint())?;
    Ok(String::new())
}

fn share(mc: &Mc<'_>, near: &Launch) -> Result<String> {
    let [up, down] = mc.job.up_and_down(5000)?;
    mc.line(&format!("admin user add far traveller {SECRET}"))?;
    mc.line("admin policy attach far readwrite --user traveller")?;
    mc.line("mb far/shared")?;
    mc.line("cp up far/shared/key")?;
    mc.run(&["alias", "set", "traveller", &near.endpoint(), "traveller", SECRET, "--api", "s3v4"])?;
    wait_for("the user reads it", || Ok(mc.line("cp traveller/shared/key down").is_ok()))?;
    tree::ensure_same_file(&up, &down)?;
    mc.line("admin user rm near traveller")?;
    mc.line("rb --force near/shared")?;
    wait_for("the user is gone", || Ok(!mc.line("admin user ls far")?.contains("traveller")))?;
    wait_for("the bucket is gone", || Ok(!mc.line("ls far")?.contains("shared")))?;
    Ok(String::new())
}

fn part(mc: &Mc<'_>) -> Result<String> {
    mc.says("admin replicate status near", "Bucket replication status")?;
    mc.line("admin replicate rm near --all --force")?;
    let output = mc.line("admin replicate info far")?;
    ensure!(output.contains("not enabled"), "{output}");
    Ok(String::new())
}
