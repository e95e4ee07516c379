//! Tests `basalt ready` against real servers.

use std::fs;
use std::io::{BufRead, BufReader};

use basalt_harness::{Cluster, server_program, text};
use serde_json::Value;

#[test]
fn ready_waits_for_a_server_that_starts_later() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let url = cluster.url(0);
    let (code, said) = cluster.refusal(&["ready", &url, "--timeout", "100ms"], &[]);
    assert!(code == 1 && said.contains("Connection refused"), "{said}");

    let mut waiting = cluster.command(&["ready", &url, "--timeout", "5m"]).spawn().unwrap();
    let mut lines = BufReader::new(waiting.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.next().unwrap().contains("is unreachable"));
    cluster.start(&["d"]);
    assert_eq!(lines.last().unwrap(), format!("The cluster '{url}' is ready"));
    assert!(waiting.wait().unwrap().success());

    let output = cluster.run(&["ready", &url, "--cluster-read", "--quiet"], &[]);
    assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    // A single node can never be stopped safely.
    let output = cluster.run(&["ready", &url, "--maintenance", "--json", "--timeout", "2s"], &[]);
    let status: Value = serde_json::from_str(text(&output.stdout).lines().next().unwrap()).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(status["healthy"] == false && status["maintenanceMode"] == true, "{status}");
    assert_eq!(cluster.refusal(&["ready", "no-url"], &[]).0, 2);
    cluster.stop(0);
}

#[test]
fn only_the_local_server_is_trusted_without_a_ca() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::create_dir(cluster.path("certs")).unwrap();
    fs::write(cluster.path("certs/public.crt"), made.cert.pem()).unwrap();
    fs::write(cluster.path("certs/private.key"), made.signing_key.serialize_pem()).unwrap();
    cluster.start(&["--certs-dir", "certs", "d"]);
    let address = cluster.addresses[0].to_string();
    let url = format!("https://{address}");
    for arguments in [&[][..], &[&url, "--insecure"], &[&url, "--certs-dir", "certs"]] {
        let arguments = [&["ready", "--timeout", "5m"], arguments].concat();
        let output = cluster.run(&arguments, &[("MINIO_ADDRESS", &address)]);
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    }
    let (code, said) = cluster.refusal(&["ready", &url, "--timeout", "2s"], &[]);
    assert!(code == 1 && said.contains("certificate"), "{said}");
    cluster.stop(0);
}
