//! Keeps log filters written for earlier releases working.
//!
//! A filter selects lines by a prefix of their module path. In 0.1.0 the whole server was the crate
//! `basalt_server`, so a directive that names it also applies to the code that has left that crate.
//! In 0.2.0 the modules of `basalt_jobs` were part of `basalt_store`, and up to 0.3.0 those of
//! `basalt_sets`, which 0.4.0 called `basalt_erasure`. `basalt_encoding` was `basalt_wire`.

const SERVER: &str = "basalt_server";
const JOBS: &str = "basalt_jobs";
const ERASURE: &str = "basalt_erasure";

/// The names of crates in 0.4.0, and now.
const RENAMED: [(&str, &str); 2] = [(ERASURE, "basalt_sets"), ("basalt_wire", "basalt_encoding")];

/// The modules of [`JOBS`] that 0.2.0 had in `basalt_store`.
const JOB_MODULES: &[&str] =
    &["conversion", "inspect", "lifecycle", "purge", "rebalance", "replication", "tiering"];

/// The modules of [`ERASURE`] that log.
const ERASURE_MODULES: &[&str] = &["payload", "register", "sets", "staging"];

/// The crates that were part of [`SERVER`].
const CRATES: &[&str] = &[
    "basalt_admin",
    "basalt_cluster",
    "basalt_config",
    "basalt_http",
    "basalt_iam",
    "basalt_notify",
    "basalt_s3",
    "basalt_services",
    "basalt_settings",
    "basalt_store",
    "basalt_transport",
    "basalt_wire",
];

/// Modules of [`SERVER`] in 0.1.0 whose code logs, and their paths in 0.2.0. A child that kept its
/// name and moved with its parent is not listed.
const MOVED: &[(&str, &str)] = &[
    ("admin", "basalt_admin::calls"),
    ("admin", "basalt_admin::status"),
    ("admin::identities", "basalt_admin::calls::iam"),
    ("identity", "basalt_iam::identity"),
    ("identity::directory", "basalt_iam::identity::ldap_sync"),
    ("identity::keys", "basalt_iam::identity::keyring"),
    ("identity::visitors", "basalt_iam::identity::sign_ins"),
    ("node", "basalt_cluster"),
    ("node::alone", "basalt_server::node::bootstrap::standalone"),
    ("node::bay", "basalt_cluster::drives::location"),
    ("node::door", "basalt_server::node::listener"),
    ("node::ending", "basalt_cluster::shutdown"),
    ("node::errands", "basalt_transport::http_transport"),
    ("node::expiry", "basalt_services::lifecycle"),
    ("node::forming", "basalt_server::node::bootstrap::distributed"),
    ("node::frost", "basalt_admin::freeze"),
    ("node::growth", "basalt_cluster::workers::rebalance"),
    ("node::host", "basalt_cluster::supervisor"),
    ("node::metrics", "basalt_admin::metrics"),
    ("node::metrics::survey", "basalt_admin::metrics::usage_scanner"),
    ("node::orphans", "basalt_cluster::workers::orphans"),
    ("node::peering", "basalt_cluster::peers::connection"),
    ("node::progress", "basalt_cluster::health::progress"),
    ("node::purge", "basalt_cluster::workers::purge"),
    ("node::redundancy", "basalt_cluster::health::state_log"),
    ("node::secure", "basalt_transport::tls"),
    ("node::upgrade", "basalt_cluster::workers::upgrade"),
    ("node::upkeep", "basalt_cluster::workers::comparison"),
    ("node::upkeep", "basalt_cluster::workers::eviction"),
    ("node::upkeep", "basalt_cluster::workers::healing"),
    ("node::upkeep", "basalt_cluster::workers::map_refresh"),
    ("node::upkeep", "basalt_cluster::workers::relocation"),
    ("node::upkeep", "basalt_cluster::workers::uploads"),
    ("object", "basalt_store"),
    ("object::bucket::closed", "basalt_store::repair::closed_bucket"),
    ("object::delete", "basalt_store::object::delete"),
    ("object::encryption::key_of_objects", "basalt_store::keyring"),
    ("object::expiry", "basalt_store::lifecycle"),
    ("object::key", "basalt_store::register"),
    ("object::key::register", "basalt_store::register::write"),
    ("object::payload", "basalt_store::staging"),
    ("object::pools", "basalt_store::rebalance"),
    ("object::pools::growth", "basalt_store::rebalance::partitions"),
    ("object::purge::kept", "basalt_store::purge::exemptions"),
    ("object::repair::examine", "basalt_store::inspect::examine"),
    ("object::repair::membership", "basalt_store::membership"),
    ("object::repair::refill", "basalt_store::repair::replacement"),
    ("object::replication::chores", "basalt_store::replication::tasks"),
    ("object::store", "basalt_store::sets"),
    ("object::tier", "basalt_store::tiering"),
    ("object::upload::pieces", "basalt_store::upload::streaming"),
    ("s3", "basalt_http"),
    ("s3", "basalt_s3"),
    ("s3::administration", "basalt_admin::api"),
    ("s3::answer", "basalt_s3::protocol::response"),
    ("s3::connection", "basalt_http::server::connection"),
    ("s3::origins", "basalt_http::server::cors"),
    ("s3::replication", "basalt_s3::bucket::replication"),
    ("s3::replication", "basalt_services::replication"),
    ("s3::replication::sender", "basalt_services::replication::scheduler"),
    ("s3::replication::sending", "basalt_services::replication::transfer"),
    ("s3::replication::targets", "basalt_s3::bucket::replication::config"),
    ("s3::service", "basalt_http::server::router"),
    ("s3::sites", "basalt_services::sites"),
    ("s3::sites::keeper", "basalt_services::sites::sync"),
    ("s3::spool", "basalt_s3::limits::spool"),
    ("s3::tarball", "basalt_s3::object::tarball"),
    ("settings", "basalt_settings"),
    ("settings::adjustable", "basalt_config::parse"),
    ("settings::adjustable", "basalt_settings::dynamic"),
    ("sign_in", "basalt_iam::providers"),
    ("topology", "basalt_config::topology"),
    ("webhook", "basalt_notify::webhook"),
    ("webhook::trouble", "basalt_notify::webhook::status"),
];

/// Adds directives for the current location of the code that `filter` names by an earlier path.
pub(super) fn expand(filter: &str) -> String {
    let filter = translate(filter, moved_from_server, CRATES);
    let filter = translate(&filter, moved_from_store, &[JOBS, ERASURE]);
    translate(&filter, renamed_crates, &RENAMED.map(|(_, new)| new))
}

/// Adds a directive for each target that `moved` returns. Directives that already name one of
/// `new_crates` take precedence over the added ones.
fn translate(filter: &str, moved: fn(&str) -> Vec<String>, new_crates: &[&str]) -> String {
    let mut directives: Vec<_> = filter.split(',').map(split_target).collect();
    // Of two directives for one target the later applies, so the more specific must come later.
    directives.sort_by_key(|(target, _)| target.len());
    let is_overridden = |added: &str| {
        directives.iter().any(|(target, _)| {
            added.starts_with(target) && new_crates.iter().any(|name| target.starts_with(name))
        })
    };
    let mut expanded = Vec::new();
    for (target, rest) in &directives {
        let added = moved(target).into_iter().filter(|added| !is_overridden(added));
        expanded.extend(added.map(|added| added + *rest));
    }
    expanded.push(filter.to_owned());
    expanded.join(",")
}

/// Splits `target[span]=level` after the target.
fn split_target(directive: &str) -> (&str, &str) {
    let directive = directive.trim();
    directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()))
}

fn moved_from_server(target: &str) -> Vec<String> {
    let Some(path) = target.strip_prefix(SERVER) else { return Vec::new() };
    let path = path.trim_start_matches(':');
    if path.is_empty() {
        return CRATES.iter().map(ToString::to_string).collect();
    }
    MOVED.iter().filter_map(|(old, new)| renamed(path, old, new)).collect()
}

fn moved_from_store(target: &str) -> Vec<String> {
    if JOBS.starts_with(target) {
        return Vec::new();
    }
    let jobs = JOB_MODULES.iter().map(|module| (JOBS, module));
    let modules = jobs.chain(ERASURE_MODULES.iter().map(|module| (ERASURE, module)));
    let moved = |(home, module)| {
        renamed(target, &format!("basalt_store::{module}"), &format!("{home}::{module}"))
    };
    modules.filter_map(moved).collect()
}

fn renamed_crates(target: &str) -> Vec<String> {
    let differs = |(_, new): &&(&str, &str)| !new.starts_with(target);
    RENAMED.iter().filter(differs).filter_map(|(old, new)| renamed(target, old, new)).collect()
}

/// The target that selects in module `new` the code that `target` selected in `old`, if any.
fn renamed(target: &str, old: &str, new: &str) -> Option<String> {
    match target.strip_prefix(old) {
        Some(child) => Some(format!("{new}{child}")),
        None => old.starts_with(target).then(|| new.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn old_filters_select_the_same_code() {
        let (router, sites) = ("basalt_http::server::router", "basalt_services::sites::sync");
        let (purge, lifecycle) = ("basalt_jobs::purge::scan", "basalt_jobs::lifecycle");
        for (filter, selected, other) in [
            ("info,basalt_server=debug", "basalt_store::bucket", "basalt_engine::drive"),
            ("basalt_server", "basalt_server::start", "basalt_net"),
            ("basalt_server::s3=debug", router, "basalt_services::lifecycle"),
            ("basalt_server::s3::auth=debug", "basalt_s3::auth::decision", "basalt_s3::error"),
            ("basalt_server::object=debug", "basalt_store::repair", router),
            ("basalt_server::node=debug", "basalt_cluster::supervisor", sites),
            ("basalt_server::s3::sites=off,basalt_server::s3=debug", router, sites),
            ("basalt_http=debug,basalt_server::s3=warn", router, sites),
            ("basalt_server=debug", purge, "basalt_net"),
            ("basalt_server::object::expiry=debug", lifecycle, purge),
            ("basalt_store::purge=off,basalt_store=debug", lifecycle, purge),
            ("basalt_store=debug", "basalt_sets::register::write", router),
            ("basalt_store::staging=debug", "basalt_sets::staging::shards", "basalt_sets::sets"),
            ("basalt_server::object::key=debug", "basalt_sets::register", "basalt_sets::payload"),
            ("basalt_jobs::purge=debug,basalt_store=warn", purge, lifecycle),
            ("basalt_erasure::sets=debug", "basalt_sets::sets::maps", "basalt_sets::payload"),
            ("basalt_wire=debug", "basalt_encoding::xml", "basalt_engine"),
        ] {
            let targets: Targets = expand(filter).parse().unwrap();
            assert!(targets.would_enable(selected, &Level::DEBUG), "{filter}");
            assert!(!targets.would_enable(other, &Level::DEBUG), "{filter}");
        }
    }

    #[test]
    fn other_filters_are_unchanged() {
        for filter in ["", "debug", "info,basalt_engine=debug", "loud=very"] {
            assert_eq!(expand(filter), filter);
        }
    }
}
