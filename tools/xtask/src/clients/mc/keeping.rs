//! Encryption, object lock and lifecycle rules, set on one node and checked on another.

use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, bail, ensure};

use super::Mc;

/// Two minutes of them.
const LOOKS: u32 = 400;
const LOOK_INTERVAL: Duration = Duration::from_millis(300);
const RULES: &str = "--prefix=old/ --noncurrent-expire-newer=1 --expire-days=30";

/// In parts too.
pub(super) fn encrypt(mc: &Mc<'_>) -> Result<String> {
    let secret = "not for who has the drives\n".repeat(800_000);
    fs::write(mc.job.path("secret"), &secret)?;
    mc.line("mb one/safe")?;
    mc.line("encrypt set sse-s3 two/safe")?;
    mc.says("encrypt info three/safe", "sse-s3")?;
    mc.line("cp secret four/safe/by-default")?;
    mc.line("encrypt clear one/safe")?;
    mc.line("cp --enc-kms two/safe=of-the-site secret two/safe/by-name")?;
    mc.refusal(&["encrypt", "set", "sse-kms", "another", "three/safe"])?;
    for (key, expected) in [("by-default", "SSE-S3"), ("by-name", "SSE-KMS")] {
        mc.says(&format!("stat three/safe/{key}"), expected)?;
        ensure!(mc.line(&format!("cat one/safe/{key}"))? == secret, "{key} has other bytes");
    }
    mc.line("rb --force two/safe")?;
    Ok(String::new())
}

pub(super) fn lock(mc: &Mc<'_>) -> Result<String> {
    fs::write(mc.job.path("deed"), "signed")?;
    mc.line("mb --with-lock one/vault")?;
    mc.line("retention set --default governance 1d two/vault")?;
    mc.line("cp deed three/vault/deed")?;
    mc.says("retention info four/vault/deed", "GOVERNANCE")?;
    let removal = ["rm", "--versions", "--force", "one/vault/deed", "--bypass"];
    mc.refusal(&removal[..4])?;
    mc.line("legalhold set two/vault/deed")?;
    mc.refusal(&removal)?;
    mc.says("cat three/vault/deed", "signed")?;
    mc.line("legalhold clear four/vault/deed")?;
    mc.run(&removal)?;
    mc.line("rb two/vault")?;
    Ok(String::new())
}

pub(super) fn expire(mc: &Mc<'_>) -> Result<String> {
    fs::write(mc.job.path("log"), "line")?;
    mc.line("mb --with-versioning one/logs")?;
    for key in ["new/log", "old/log"].repeat(3) {
        mc.line(&format!("cp log two/logs/{key}"))?;
    }
    mc.line(&format!("ilm rule add {RULES} three/logs"))?;
    mc.says("ilm rule export four/logs", "old/")?;
    mc.line("admin config set two scanner speed=fastest")?;
    for _ in 0..LOOKS {
        let listed = mc.line("ls --recursive --versions four/logs")?;
        let left = ["new/log", "old/log"].map(|key| listed.matches(key).count());
        if left != [3, 3] {
            ensure!(left == [3, 2], "{listed}");
            mc.line("ilm rule rm --all --force one/logs")?;
            mc.line("admin config reset two scanner")?;
            return Ok(String::new());
        }
        thread::sleep(LOOK_INTERVAL);
    }
    bail!("the oldest version has not expired")
}
