//! For how long objects are kept: object lock and lifecycle rules, set at one node and seen at another.

use std::time::Duration;
use std::{fs, thread};

use anyhow::{Result, bail, ensure};

use super::Mc;

/// Two minutes of them.
const LOOKS: u32 = 400;
const LOOK_INTERVAL: Duration = Duration::from_millis(300);
const RULES: &str = "--prefix=old/ --noncurrent-expire-newer=1 --expire-days=30";

fn run(mc: &Mc<'_>, line: &str) -> Result<String> {
    Ok(String::from_utf8(mc.run(&line.split(' ').collect::<Vec<_>>())?)?)
}

fn says(mc: &Mc<'_>, line: &str, words: &str) -> Result<()> {
    let said = run(mc, line)?;
    ensure!(said.contains(words), "{line}: {said}");
    Ok(())
}

pub(super) fn lock(mc: &Mc<'_>) -> Result<String> {
    fs::write(mc.job.path("deed"), "signed")?;
    run(mc, "mb --with-lock one/vault")?;
    run(mc, "retention set --default governance 1d two/vault")?;
    run(mc, "cp deed three/vault/deed")?;
    says(mc, "retention info four/vault/deed", "GOVERNANCE")?;
    let removal = ["rm", "--versions", "--force", "one/vault/deed", "--bypass"];
    mc.refusal(&removal[..4])?;
    run(mc, "legalhold set two/vault/deed")?;
    mc.refusal(&removal)?;
    says(mc, "cat three/vault/deed", "signed")?;
    run(mc, "legalhold clear four/vault/deed")?;
    mc.run(&removal)?;
    run(mc, "rb two/vault")?;
    Ok(String::new())
}

pub(super) fn expire(mc: &Mc<'_>) -> Result<String> {
    fs::write(mc.job.path("log"), "line")?;
    run(mc, "mb --with-versioning one/logs")?;
    for key in ["new/log", "old/log"].repeat(3) {
        run(mc, &format!("cp log two/logs/{key}"))?;
    }
    run(mc, &format!("ilm rule add {RULES} three/logs"))?;
    says(mc, "ilm rule export four/logs", "old/")?;
    run(mc, "admin config set two scanner speed=fastest")?;
    for _ in 0..LOOKS {
        let listed = run(mc, "ls --recursive --versions four/logs")?;
        let left = ["new/log", "old/log"].map(|key| listed.matches(key).count());
        if left != [3, 3] {
            ensure!(left == [3, 2], "{listed}");
            run(mc, "ilm rule rm --all --force one/logs")?;
            run(mc, "admin config reset two scanner")?;
            return Ok(String::new());
        }
        thread::sleep(LOOK_INTERVAL);
    }
    bail!("the oldest version has not expired")
}
