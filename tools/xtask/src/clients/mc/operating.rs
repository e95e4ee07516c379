//! Administration other than IAM: settings and their history, Prometheus, pools, providers, and a
//! webhook for the log.

use std::fs::{self, File};
use std::net::TcpListener;

use anyhow::{Context, Result, ensure};

use super::Mc;
use super::onlooking::take_one;
use crate::clients::REQUEST_LIMIT;
use crate::clients::report::Checks;
use crate::command;

pub(super) fn run(mc: &Mc<'_>, checks: &mut Checks) {
    checks.check("admin config", configure(mc));
    checks.check("admin config set logger_webhook", send_log(mc));
    checks.check("admin prometheus, decommission, rebalance; idp", ask(mc));
}

fn configure(mc: &Mc<'_>) -> Result<String> {
    const SET: &str = "stale_uploads_expiry=72h";
    let is_set = || anyhow::Ok(mc.line("admin config get site api")?.contains(SET));
    mc.says("admin config set site api", "stale_uploads_expiry")?;
    let refused = mc.refusal(&["admin", "config", "set", "site", "unheard", "of=1"])?;
    ensure!(refused.contains("unheard"), "{refused}");
    mc.line(&format!("admin config set site api {SET}"))?;
    let file = mc.job.path("settings");
    fs::write(&file, mc.line("admin config export site")?)?;
    let history = mc.json_lines(&["admin", "config", "history", "site", "--count", "1"])?;
    let id = history[0]["entries"][0]["restoreId"].as_str();
    let id = id.with_context(|| format!("no history: {history:?}"))?;

    mc.line("admin config reset site api")?;
    ensure!(!is_set()?, "it was reset");
    mc.line(&format!("admin config restore site {id}"))?;
    ensure!(is_set()?, "it was restored");

    mc.line("admin config reset site api")?;
    let mut import = mc.job.command();
    import.args(["--config-dir", "config", "admin", "config", "import", "site"]);
    command::output_of(&mut import, File::open(file)?, REQUEST_LIMIT)?;
    ensure!(is_set()?, "it was imported");
    mc.line("admin config reset site api")?;
    Ok(String::new())
}

/// The warning is that another webhook cannot be reached.
fn send_log(mc: &Mc<'_>) -> Result<String> {
    let (listener, silent) = (TcpListener::bind("127.0.0.1:0")?, TcpListener::bind("127.0.0.1:0")?);
    let (log, audit) = (listener.local_addr()?, silent.local_addr()?);
    mc.line(&format!("admin config set site logger_webhook:log endpoint=http://{log}/"))?;
    mc.line(&format!(
        "admin config set site audit_webhook:silent endpoint=http://{audit}/ http_timeout=1s"
    ))?;
    mc.run(&["ls", &mc.bucket])?;
    let warning = take_one(&listener);
    mc.line("admin config reset site audit_webhook:silent")?;
    mc.line("admin config reset site logger_webhook:log")?;
    let warning = warning?;
    ensure!(warning.contains("\"api\":{") && warning.contains("\"level\":"), "{warning}");
    Ok(String::new())
}

fn ask(mc: &Mc<'_>) -> Result<String> {
    mc.says("admin prometheus generate site", "bearer_token")?;
    mc.says("admin prometheus metrics site", "minio_cluster_drive_online_total")?;
    mc.says("admin decommission status site", "Active")?;
    let refused = mc.refusal(&["admin", "rebalance", "status", "site"])?;
    ensure!(refused.contains("not started"), "{refused}");
    mc.says("idp openid ls site --json", "openid")?;
    mc.says("idp ldap ls site --json", "ldap")?;
    Ok(String::new())
}
