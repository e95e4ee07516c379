//! Keeps log filters written for release 0.1.0 working.
//!
//! A filter selects lines by a prefix of their module path. In 0.1.0 the whole server was the crate
//! `basalt_server`, so a directive that names it also applies to the code that has left that crate.

const SERVER: &str = "basalt_server";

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

/// Modules of [`SERVER`] in 0.1.0 whose code logs, and where that code is now. A child that kept its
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

/// Adds directives for the current location of the code that `filter` names by its 0.1.0 path.
/// Directives that name the current crates take precedence over the added ones.
pub(super) fn expand(filter: &str) -> String {
    let mut directives: Vec<_> = filter.split(',').map(split_target).collect();
    // Of two directives for one target the later applies, so the more specific must come later.
    directives.sort_by_key(|(target, _)| target.len());
    let is_overridden = |added: &str| {
        directives.iter().any(|(target, _)| {
            added.starts_with(target) && CRATES.iter().any(|name| target.starts_with(name))
        })
    };
    let mut expanded = Vec::new();
    for (target, rest) in &directives {
        let added = current_targets(target).into_iter().filter(|added| !is_overridden(added));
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

fn current_targets(target: &str) -> Vec<String> {
    let Some(path) = target.strip_prefix(SERVER) else { return Vec::new() };
    let path = path.trim_start_matches(':');
    if path.is_empty() {
        return CRATES.iter().map(ToString::to_string).collect();
    }
    let current = |&(old, new): &(&str, &str)| match path.strip_prefix(old) {
        Some(child) => Some(format!("{new}{child}")),
        None => old.starts_with(path).then(|| new.to_owned()),
    };
    MOVED.iter().filter_map(current).collect()
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn old_filters_select_the_same_code() {
        let (router, sites) = ("basalt_http::server::router", "basalt_services::sites::sync");
        for (filter, selected, other) in [
            ("info,basalt_server=debug", "basalt_store::bucket", "basalt_engine::drive"),
            ("basalt_server", "basalt_server::start", "basalt_net"),
            ("basalt_server::s3=debug", router, "basalt_services::lifecycle"),
            ("basalt_server::s3::auth=debug", "basalt_s3::auth::decision", "basalt_s3::error"),
            ("basalt_server::object=debug", "basalt_store::repair", router),
            ("basalt_server::node=debug", "basalt_cluster::supervisor", sites),
            ("basalt_server::s3::sites=off,basalt_server::s3=debug", router, sites),
            ("basalt_http=debug,basalt_server::s3=warn", router, sites),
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
