//! A Prometheus on a loopback port, killed when dropped.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use basalt_harness::KillOnDrop;
use serde_json::{Value, json};

use super::LIMIT;
use crate::s3::{Client, Credentials, Request};
use crate::{command, server};

/// Of metrics. Each is scraped by a job of its name.
pub(super) const PAGES: [&str; 3] = ["cluster", "node", "bucket"];

pub(super) struct Prometheus {
    _process: KillOnDrop,
    client: Client,
}

fn program(name: &str) -> Result<Command> {
    let found = command::find_program(name).map(Command::new);
    found.with_context(|| format!("{name} is not on PATH: apt-get install prometheus"))
}

pub(super) fn test_rules(tests: &Path) -> Result<String> {
    command::output(program("promtool")?.args(["test", "rules"]).arg(tests), LIMIT)?;
    Ok(String::new())
}

impl Prometheus {
    pub(super) fn start(folder: &Path, nodes: &[SocketAddr], rules: &Path) -> Result<Self> {
        let jobs = PAGES.map(|page| {
            json!({
                "job_name": page,
                "metrics_path": format!("/minio/v2/metrics/{page}"),
                "static_configs": [{ "targets": nodes }],
            })
        });
        let settings = json!({
            "global": { "scrape_interval": "2s", "evaluation_interval": "1s" },
            "rule_files": [rules],
            "scrape_configs": jobs,
        });
        // JSON is YAML.
        fs::write(folder.join("prometheus.yml"), settings.to_string())?;
        let address = server::free_address()?;
        let child = program("prometheus")?
            .current_dir(folder)
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=series"])
            .args(["--log.level=error", &format!("--web.listen-address={address}")])
            .spawn()
            .context("starting prometheus")?;
        let nobody = Credentials { access: String::new(), secret: String::new() };
        Ok(Self { _process: KillOnDrop(child), client: Client::new(address, &nobody, LIMIT) })
    }

    /// Those of the queries that give no number now.
    pub(super) fn empty(&mut self, queries: impl Iterator<Item = String>) -> Result<Vec<String>> {
        let mut empty = Vec::new();
        for query in queries {
            let (_, encoded) = Request::new("GET", "", "").query(&[("query", &query)]).target();
            let answer = self.client.probe(&format!("/api/v1/query?{encoded}"));
            let answer = answer.map_err(std::io::Error::from).context("asking prometheus")?;
            let document: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
            let Some(series) = document["data"]["result"].as_array() else {
                bail!("{query}: {}", String::from_utf8_lossy(&answer.body));
            };
            if series.iter().all(|one| one["value"][1] == "NaN") {
                empty.push(query);
            }
        }
        Ok(empty)
    }
}
