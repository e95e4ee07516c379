//! Monitoring a running server: request traces, the log, audit entries sent to a webhook, and
//! events.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::Mc;
use crate::clients::REQUEST_LIMIT;
use crate::clients::report::Checks;
use crate::command;

pub(super) fn run(mc: &Mc<'_>, checks: &mut Checks) {
    checks.check("admin trace", trace(mc));
    checks.check("admin logs", mc.until(&["admin", "logs", "site", "--json"], "deploymentid"));
    checks.check("admin scanner status", scanner(mc));
    checks.check("admin config set audit_webhook", audit(mc));
    checks.check("event add, ls and rm", events(mc));
    checks.check("watch", watch(mc));
}

impl Mc<'_> {
    /// Has a command that does not end by itself go on until it prints a line with these words.
    pub(super) fn until(&self, arguments: &[&str], words: &str) -> Result<String> {
        let mut command = self.job.command();
        command.args(["--config-dir", "config", "--quiet", "--no-color"]).args(arguments);
        command::until(&mut command, REQUEST_LIMIT, |line| line.contains(words))?;
        Ok(String::new())
    }
}

fn trace(mc: &Mc<'_>) -> Result<String> {
    shows(mc, &["admin", "trace", "site", "--json"], &["ls", &mc.bucket], "s3.ListObjects")
}

fn watch(mc: &Mc<'_>) -> Result<String> {
    let object = format!("{}/copy/5000", mc.bucket);
    shows(mc, &["watch", &mc.bucket, "--json"], &["cat", &object], "s3:ObjectAccessed:Get")
}

/// One command prints these words while another is run again and again.
fn shows(mc: &Mc<'_>, looking: &[&str], acting: &[&str], words: &str) -> Result<String> {
    let is_seen = AtomicBool::new(false);
    thread::scope(|scope| {
        // What was asked before anybody looked is not shown.
        let asking = scope.spawn(|| {
            while !is_seen.load(Ordering::Relaxed) {
                mc.run(acting)?;
            }
            anyhow::Ok(())
        });
        let seen = mc.until(looking, words);
        is_seen.store(true, Ordering::Relaxed);
        asking.join().expect("it does not panic")?;
        seen
    })
}

fn scanner(mc: &Mc<'_>) -> Result<String> {
    let said = mc.run(&["admin", "scanner", "status", "site", "--n", "1", "--json"])?;
    let said = String::from_utf8_lossy(&said);
    ensure!(said.contains("\"current_started\":\"2"), "no cycle has begun: {said}");
    let of_none = mc.line("admin scanner status site --n 1 --json --nodes none")?;
    ensure!(!of_none.contains("\"scanner\""), "--nodes has no effect");
    Ok(String::new())
}

fn audit(mc: &Mc<'_>) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let section = format!("audit_webhook:{}", mc.job.site.tag);
    let endpoint = format!("endpoint=http://{}/audit", listener.local_addr()?);
    mc.run(&["admin", "config", "set", "site", &section, &endpoint])?;
    mc.run(&["ls", &mc.bucket])?;
    let account = take_one(&listener);
    mc.run(&["admin", "config", "reset", "site", &section])?;
    let account = account?;
    ensure!(account.contains("\"version\":\"1\""), "{account}");
    ensure!(!account.contains(&mc.job.site.credentials.secret), "it tells a secret");
    Ok(String::new())
}

fn events(mc: &Mc<'_>) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let section = format!("notify_webhook:{}", mc.job.site.tag);
    let arn = format!("arn:minio:sqs::{}:webhook", mc.job.site.tag);
    let add = ["event", "add", &mc.bucket, &arn, "--event", "put", "--suffix", ".jpg"];
    let refused = mc.refusal(&add)?;
    ensure!(refused.contains("ARN does not exist"), "{refused}");
    let endpoint = format!("endpoint=http://{}/events", listener.local_addr()?);
    mc.run(&["admin", "config", "set", "site", &section, &endpoint])?;
    // A core that is short of time learns of a setting a moment later.
    let began = Instant::now();
    while let Err(error) = mc.run(&add) {
        ensure!(began.elapsed() < REQUEST_LIMIT, "{error:#}");
    }
    let is_listed =
        || anyhow::Ok(String::from_utf8(mc.run(&["event", "ls", &mc.bucket])?)?.contains(&arn));
    ensure!(is_listed()?, "the rule is not listed");
    for key in ["event.txt", "event.jpg"] {
        mc.run(&["cp", &format!("{}/copy/5000", mc.bucket), &format!("{}/{key}", mc.bucket)])?;
    }
    let event = take_one(&listener)?;
    ensure!(event.contains("s3:ObjectCreated:Copy") && event.contains("event.jpg"), "{event}");
    mc.run(&[&["event", "rm"], &add[2..]].concat())?;
    ensure!(!is_listed()?, "the rule is still listed");
    mc.run(&["admin", "config", "reset", "site", &section])?;
    Ok(String::new())
}

/// One request, which is answered well.
pub(super) fn take_one(listener: &TcpListener) -> Result<String> {
    listener.set_nonblocking(true)?;
    let began = Instant::now();
    let mut stream = loop {
        match listener.accept() {
            Ok((stream, _)) => {
                stream.set_nonblocking(false)?;
                stream.set_read_timeout(Some(REQUEST_LIMIT))?;
                // A server that only tries the endpoint sends nothing.
                if stream.peek(&mut [0]).context("a request at the webhook")? > 0 {
                    break stream;
                }
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                ensure!(began.elapsed() < REQUEST_LIMIT, "nothing came to the webhook");
                thread::sleep(Duration::from_millis(20));
            }
            Err(error) => return Err(error.into()),
        }
    };
    let mut taken = Vec::new();
    // A document ends with the brace that closes it.
    while !taken.ends_with(b"}") {
        let mut bytes = [0; 4096];
        let count = stream.read(&mut bytes).context("a document at the webhook")?;
        ensure!(count > 0, "it ended early");
        taken.extend_from_slice(&bytes[..count]);
    }
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")?;
    Ok(String::from_utf8_lossy(&taken).into_owned())
}
