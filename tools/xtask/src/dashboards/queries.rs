//! The queries to evaluate: those in the Grafana files, and a list of series that represents
//! MinIO's dashboards.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

/// The queries of each dashboard below a folder, by its path from there.
pub(super) fn dashboards(folder: &Path) -> Result<BTreeMap<String, Vec<String>>> {
    let (mut found, mut folders) = (BTreeMap::new(), vec![folder.to_owned()]);
    while let Some(next) = folders.pop() {
        for entry in fs::read_dir(&next).with_context(|| format!("reading {}", next.display()))? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "json") {
                let name = path.strip_prefix(folder)?.display().to_string();
                let dashboard = serde_json::from_slice(&fs::read(&path)?).context(name.clone())?;
                found.insert(name, expressions(&dashboard));
            }
        }
    }
    Ok(found)
}

/// Of a dashboard, a row or a panel.
fn expressions(part: &Value) -> Vec<String> {
    let list = |name| part[name].as_array().into_iter().flatten();
    let own = list("targets").filter_map(|target| target["expr"].as_str()).map(str::to_owned);
    own.chain(list("panels").flat_map(expressions)).collect()
}

/// With the variables that Grafana fills in.
pub(super) fn filled(query: &str, job: &str, server: &str) -> String {
    query.replace("$scrape_jobs", job).replace("$server", server).replace("$__rate_interval", "1m")
}

/// The names of the server's metrics in a text.
pub(super) fn metrics(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("minio_") || word.starts_with("basalt_"))
}

/// What `series.txt` says.
#[derive(Default)]
pub(super) struct Needed {
    pub(super) selectors: Vec<String>,
    absent: Vec<&'static str>,
}

impl Needed {
    pub(super) fn listed() -> Self {
        let mut needed = Self::default();
        for line in include_str!("series.txt").lines().filter(|line| !line.starts_with('#')) {
            match &line.split(' ').collect::<Vec<_>>()[..] {
                ["absent", name] => needed.absent.push(name),
                [page, name, labels @ ..] => {
                    let labels: Vec<_> =
                        labels.iter().map(|label| format!(",{label}!=''")).collect();
                    needed.selectors.push(format!("{name}{{job='{page}'{}}}", labels.concat()));
                }
                _ => panic!("series.txt: {line:?} lacks a page or a name"),
            }
        }
        needed
    }

    pub(super) fn is_absent(&self, query: &str) -> bool {
        metrics(query).any(|name| self.absent.contains(&name))
    }
}
