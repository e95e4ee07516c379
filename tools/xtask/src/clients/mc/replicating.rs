//! `mc replicate` between a four-node cluster and a single node: in both directions, as a user with
//! the documented permissions, and across crashes of the target and the sender. The single node
//! then serves as a tier of the cluster.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{Mc, SECRET};
use crate::clients::job::Job;
use crate::clients::report::Checks;
use crate::clients::tree;
use crate::fleet::Fleet;
use crate::server::{Launch, Layout, Server};

const LIMIT: Duration = Duration::from_secs(120);
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// On the last of the four nodes, which does not send; and on the single one.
const HERE: &str = "here/source";
const THERE: &str = "there/replica";
const ACTIONS: [&str; 11] = [
    "s3:AbortMultipartUpload",
    "s3:DeleteObject",
    "s3:GetBucketLocation",
    "s3:GetBucketObjectLockConfiguration",
    "s3:GetBucketVersioning",
    "s3:GetObject",
    "s3:ListBucket",
    "s3:PutObject",
    "s3:PutObjectLegalHold",
    "s3:PutObjectRetention",
    "s3:Replicate*",
];

/// All nodes run afterwards.
pub(crate) fn run(job: &Job<'_>, fleet: &mut Fleet, checks: &mut Checks) -> Result<()> {
    let mc = Mc { job, bucket: HERE.to_owned() };
    let launch = Launch::new(&fleet.launches[0].program, &job.path("target"), Layout::FOUR)?;
    let mut target = launch.start()?;
    target.await_ready(LIMIT)?;
    checks.check("replicate add", add(&mc, &fleet.launches[3], &launch));
    checks.check("replicate there and back", write(&mc));
    checks.check("replicate after deaths", outlast(&mc, fleet, (&launch, &mut target)));
    checks.check("replicate status, update, export, import and rm", manage(&mc));
    checks.check("ilm tier, and what goes there", take_to_tier(&mc, &launch));
    Ok(())
}

pub(super) fn wait_for(what: &str, is_so: impl Fn() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !is_so()? {
        ensure!(began.elapsed() < LIMIT, "waited in vain until {what}");
        thread::sleep(LOOK_INTERVAL);
    }
    Ok(())
}

fn wait_for_same(mc: &Mc<'_>, count: usize) -> Result<String> {
    let versions = |bucket| -> Result<Vec<[Value; 5]>> {
        let facts = ["key", "versionId", "lastModified", "etag", "isDeleteMarker"];
        let listed = mc.json_lines(&["ls", "--versions", bucket])?;
        Ok(listed.iter().map(|version| facts.map(|fact| version[fact].clone())).collect())
    };
    wait_for(&format!("both have the same {count} versions"), || {
        let here = versions(HERE)?;
        Ok(here.len() == count && here == versions(THERE)?)
    })?;
    Ok(String::new())
}

fn add(mc: &Mc<'_>, here: &Launch, there: &Launch) -> Result<String> {
    let keys = &here.credentials;
    for (alias, launch) in [("here", here), ("there", there)] {
        mc.run(&["alias", "set", alias, &launch.endpoint(), &keys.access, &keys.secret])?;
    }
    mc.line(&format!("mb --with-lock {HERE} {THERE}"))?;
    let statement =
        json!({"Effect": "Allow", "Action": ACTIONS, "Resource": "arn:aws:s3:::replica*"});
    let policy = json!({"Version": "2012-10-17", "Statement": [statement]});
    fs::write(mc.job.path("replicator.json"), policy.to_string())?;
    mc.line("admin policy create there replicator replicator.json")?;
    mc.line(&format!("admin user add there replicator {SECRET}"))?;
    mc.line("admin policy attach there replicator --user replicator")?;
    mc.job.up_and_down(5000)?;
    mc.line(&format!("cp up {HERE}/before"))?;
    let own = format!("http://{}:{}@{}/source", keys.access, keys.secret, here.address);
    let refusal = mc.refusal(&["replicate", "add", HERE, "--remote-bucket", &own])?;
    ensure!(refusal.contains("its own target"), "{refusal}");
    let remote = format!("http://replicator:{SECRET}@{}/replica", there.address);
    mc.line(&format!("replicate add {HERE} --id out --priority 1 --remote-bucket {remote}"))?;
    mc.line(&format!("replicate add {THERE} --priority 1 --remote-bucket {own}"))?;
    mc.says(&format!("replicate ls {HERE}"), &format!("{}/replica", there.address))?;
    wait_for_same(mc, 1)
}

fn write(mc: &Mc<'_>) -> Result<String> {
    mc.line(&format!("cp up {THERE}/back"))?;
    let [up, down] = mc.job.up_and_down(17 << 20)?;
    mc.line(&format!("cp --tags a=b up {HERE}/parts"))?;
    mc.line(&format!("rm {HERE}/before"))?;
    wait_for_same(mc, 4)?;
    mc.line(&format!("cp {THERE}/parts down"))?;
    tree::ensure_same_file(&up, &down)?;
    mc.says(&format!("stat {THERE}/parts"), "REPLICA")?;
    mc.line(&format!("tag set {HERE}/parts c=changed"))?;
    wait_for("the tags have come", || {
        Ok(mc.line(&format!("tag list {THERE}/parts"))?.contains("changed"))
    })?;
    mc.line(&format!("rm --versions --force {HERE}/before"))?;
    wait_for_same(mc, 2)
}

fn outlast(
    mc: &Mc<'_>,
    fleet: &mut Fleet,
    (launch, target): (&Launch, &mut Server),
) -> Result<String> {
    const WAITS: &str = "replication paused";
    target.kill()?;
    mc.job.up_and_down(100_000)?;
    mc.line(&format!("cp up {HERE}/owed"))?;
    wait_for("a try has failed", || Ok(mc.line(&format!("stat {HERE}/owed"))?.contains("FAILED")))?;
    wait_for("the log tells of it", || Ok(fleet.server(0).count_lines(WAITS) == 1))?;
    fleet.kill([0])?;
    *target = launch.start()?;
    target.await_ready(LIMIT)?;
    let arrived = wait_for_same(mc, 3);
    fleet.start([0])?;
    fleet.await_ready(LIMIT)?;
    fleet.await_whole(LIMIT)?;
    arrived
}

fn manage(mc: &Mc<'_>) -> Result<String> {
    let status = mc.json_lines(&["replicate", "status", HERE])?;
    let status = status.first().context("nothing is told")?;
    ensure!(
        status["replicationstats"]["currStats"]["replicationCount"].as_u64() >= Some(2),
        "{status}"
    );
    let export = format!("replicate export {HERE}");
    let before = mc.line(&export)?;
    mc.line(&format!("replicate update {HERE} --id out --state disable"))?;
    ensure!(mc.line(&export)? != before, "the rule is as it was");
    fs::write(mc.job.path("rules.json"), &before)?;
    let mut import = mc.job.command();
    import.args(["--config-dir", "config", "replicate", "import", HERE]);
    let imported = import.stdin(fs::File::open(mc.job.path("rules.json"))?).output()?;
    ensure!(mc.line(&export)? == before, "{imported:?}");
    for bucket in [HERE, THERE] {
        mc.line(&format!("replicate rm --all --force {bucket}"))?;
    }
    mc.refusal(&["replicate", "status", HERE])?;
    Ok(String::new())
}

fn take_to_tier(mc: &Mc<'_>, there: &Launch) -> Result<String> {
    let (keys, endpoint) = (&there.credentials, there.endpoint());
    mc.line("mb here/warm there/cold")?;
    let place = format!("--endpoint {endpoint} --bucket cold --prefix moved/");
    let who = format!("--access-key {} --secret-key {}", keys.access, keys.secret);
    mc.line(&format!("ilm tier add minio here COLD {place} {who}"))?;
    mc.says("ilm tier ls here", "COLD")?;
    mc.line("ilm tier check here COLD")?;
    mc.line(&format!("ilm tier update here COLD {who}"))?;
    let [up, down] = mc.job.up_and_down(17 << 20)?;
    mc.line("cp --enc-s3 here/warm up here/warm/old")?;
    mc.line("ilm rule add --transition-days 0 --transition-tier COLD here/warm")?;
    mc.line("admin config set here scanner speed=fastest")?;
    wait_for("it is on the tier", || Ok(mc.line("ls here/warm")?.contains("COLD")))?;
    mc.line("cp here/warm/old down")?;
    tree::ensure_same_file(&up, &down)?;
    wait_for("it is counted", || Ok(mc.line("ilm tier info here COLD")?.contains("17 MiB")))?;
    mc.refusal(&["ilm", "tier", "rm", "here", "COLD"])?;
    mc.line("rb --force here/warm")?;
    wait_for("the tier is empty", || Ok(mc.line("ls --recursive there/cold")?.is_empty()))?;
    mc.line("ilm tier rm here COLD")?;
    mc.line("admin config reset here scanner")?;
    Ok(String::new())
}
