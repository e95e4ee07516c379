//! Checks that docs/operating/troubleshooting.md and its pages explain every warning and error in
//! the server's source, and none that is gone.

mod manual;
mod self_test;
mod source;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use manual::Entry;
use source::{Site, Source};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const INDEX: &str = "docs/operating/troubleshooting.md";
const PAGES: &str = "docs/operating/messages";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Level {
    Warn,
    Error,
}

/// A function that logs a text built elsewhere, and the functions that return such texts.
type IndirectCall = (&'static str, &'static [&'static str]);

/// One row for each call.
const INDIRECT_CALLS: &[IndirectCall] = &[
    (
        "server/node/cluster/src/drives.rs:examine_with",
        &[
            "server/node/cluster/src/drives/volume.rs:warning",
            "server/node/cluster/src/drives/contents.rs:warning",
        ],
    ),
    (
        "server/node/cluster/src/drives.rs:examine_with",
        &["server/node/cluster/src/drives.rs:root_warning"],
    ),
    (
        "server/node/cluster/src/health/state_log.rs:log",
        &["server/node/cluster/src/health/state_log.rs:message"],
    ),
    ("server/src/config.rs:warn_of_parity", &["server/src/config.rs:crowded_node"]),
    (
        "server/src/start.rs:check_likely_mistakes",
        &["server/common/config/src/confirmation.rs:enforce_checks"],
    ),
    // These pass on a `source::WARNING_LIST`, whose texts are found where they are added.
    ("server/src/config.rs:decide", &[]),
    ("server/src/minio/check.rs:configure", &[]),
    ("server/src/rescue.rs:new", &[]),
    ("server/src/start.rs:prepare", &[]),
    ("server/src/start.rs:prepare", &[]),
    ("server/common/transport/src/http_transport.rs", &[]),
    // These are `source::WRAPPERS`, whose texts are found where they are called.
    ("server/node/notify/src/webhook/status.rs:begins", &[]),
    ("server/api/services/src/sites/sync.rs:warn_once", &[]),
    // The error that ends the process is a `CommandError`, which states its own cause and remedy.
    ("server/src/main.rs:report", &[]),
];

#[test]
fn the_manual_explains_every_warning_and_error() {
    let mut source = Source::default();
    for file in ["engine", "net", "server"].into_iter().flat_map(files_below) {
        if file.ends_with(".rs") {
            source.add(&file, &read(&file));
        }
    }
    let pages = files_below(PAGES).into_iter().chain([INDEX.to_owned()]);
    let entries: Vec<Entry> = pages.flat_map(|page| manual::entries(&page, &read(&page))).collect();
    let problems = problems(&source, INDIRECT_CALLS, &entries);
    assert!(problems.is_empty(), "{PAGES} differs from the source:\n{}", problems.join("\n"));
}

#[test]
fn the_index_links_to_every_page() {
    for page in files_below(PAGES) {
        let link = page.replace("docs/operating/", "](");
        assert!(read(INDEX).contains(&link), "{INDEX} should link to {page}");
    }
}

/// Dependencies warn through the crate `log`, which reaches the server's log only by this bridge.
#[test]
fn the_warnings_of_dependencies_are_not_logged() {
    let has_bridge = read("Cargo.lock").contains(r#"name = "tracing-log""#);
    assert!(!has_bridge, "{PAGES} does not explain the messages that tracing-log forwards");
}

fn problems(source: &Source, indirect_calls: &[IndirectCall], entries: &[Entry]) -> Vec<String> {
    let mut problems = Vec::new();
    let mut sites = Vec::from_iter(&source.logged);
    sites.extend(indirect_sites(source, indirect_calls, &mut problems));
    let explains = |entry: &Entry, site: &Site| {
        entry.text == site.text && entry.level.is_some_and(|it| site.level.unwrap_or(it) == it)
    };
    for site in sites.iter().filter(|site| !entries.iter().any(|entry| explains(entry, site))) {
        let level = format!("{:?}", site.level.unwrap_or(Level::Warn)).to_uppercase();
        problems.push(format!("{}: not documented: - {level} `{}`", site.function, site.text));
    }
    let mut seen = BTreeSet::new();
    for entry @ Entry { location, text, .. } in entries {
        let exists = match entry.level {
            Some(_) => sites.iter().any(|site| explains(entry, site)),
            None => source.literals.iter().any(|literal| literal.contains(text)),
        };
        for (is_met, problem) in [
            (exists, "not in the source"),
            (entry.has_cause_and_remedy, "lacks a cause or remedy"),
            (seen.insert(text), "documented twice"),
        ] {
            problems.extend((!is_met).then(|| format!("{location}: {problem}: `{text}`")));
        }
    }
    problems
}

/// The texts of the listed calls. Adds a problem wherever the list differs from the source.
fn indirect_sites<'a>(
    source: &'a Source,
    listed: &[IndirectCall],
    problems: &mut Vec<String>,
) -> Vec<&'a Site> {
    let (mut sites, mut unlisted) = (Vec::new(), source.indirect.clone());
    for (caller, builders) in listed {
        match unlisted.iter().position(|function| function == caller) {
            Some(index) => drop(unlisted.remove(index)),
            None => problems.push(format!("{caller}: no such call: update INDIRECT_CALLS")),
        }
        for builder in *builders {
            let before = sites.len();
            sites.extend(source.returned.iter().filter(|site| site.function == *builder));
            if sites.len() == before {
                problems.push(format!("{builder}: returns no text: update INDIRECT_CALLS"));
            }
        }
    }
    let remedy = "call warn! or error! with a literal message, or extend INDIRECT_CALLS";
    problems.extend(unlisted.iter().map(|function| format!("{function}: hidden text: {remedy}")));
    sites
}

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(ROOT).join(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// Paths from the repository's root, without tests and build products.
fn files_below(path: &str) -> Vec<String> {
    let directory = Path::new(ROOT).join(path);
    if directory.is_file() {
        return vec![path.to_owned()];
    }
    let names: BTreeSet<String> = fs::read_dir(directory)
        .unwrap_or_else(|error| panic!("{path}: {error}"))
        .map(|entry| entry.expect("a readable entry").file_name().display().to_string())
        .filter(|name| !["tests", "tests.rs", "node_modules", "target"].contains(&name.as_str()))
        .collect();
    names.iter().flat_map(|name| files_below(&format!("{path}/{name}"))).collect()
}
