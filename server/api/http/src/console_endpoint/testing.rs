//! The configuration of a console for tests.

use basalt_config::environment::Environment;
use basalt_config::topology::Topology;

use super::ConsoleEndpoint;

/// Of a node that serves S3 on 10.0.0.1:9000, with the warnings.
pub fn site(named: Option<&str>, drives: &[&str]) -> (ConsoleEndpoint, Vec<String>) {
    let drives: Vec<String> = drives.iter().map(ToString::to_string).collect();
    let topology =
        Topology::parse(&drives, None, "/".as_ref(), 9000).expect("a valid configuration");
    let addresses = (
        named.map(|text| text.parse().expect("a valid configuration")),
        "10.0.0.1:9000".parse().expect("a valid configuration"),
    );
    let mut warnings = Vec::new();
    let site =
        ConsoleEndpoint::decide(addresses, &topology, &Environment::default(), &mut warnings);
    (site.expect("a valid configuration"), warnings)
}
