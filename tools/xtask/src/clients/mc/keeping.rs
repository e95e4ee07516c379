//! For how long objects are kept: object lock and lifecycle rules, set at one node and seen at another.

use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, bail, ensure};

use super::Mc;

/// Two minutes of them.
const LOOKS: u32 = 400;
const LOOK_INTERVAL: Duration = Duration::from_millis(300);
const RULES: &str = "--prefix=old/ --noncurrent-expire-newer=1 --expire-days=30";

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
