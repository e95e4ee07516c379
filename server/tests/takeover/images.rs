//! Every step on drives that MinIO wrote, compared with what MinIO served from them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use basalt_s3_client::Request;
use serde_json::Value;

use crate::cluster::{CONFIRM, Cluster, succeed};
use crate::steps::{self, FENCED, Killer, REVERTED};

fn unpack(images: &Path, name: &str) -> Cluster {
    let mut cluster = Cluster::new();
    let archive = images.join(format!("{name}.tar.zst"));
    succeed(
        Command::new("tar").arg("-C").arg(cluster.path("")).args(["--zstd", "-xf"]).arg(archive),
    );
    let want: Value =
        serde_json::from_slice(&fs::read(cluster.path("want.json")).unwrap()).unwrap();
    cluster.drives = serde_json::from_value(want["drives"].clone()).unwrap();
    for (name, value) in want["env"].as_object().unwrap() {
        cluster.set(name, value.as_str().unwrap());
    }
    cluster.chown();
    cluster
}

fn compare(images: &Path, cluster: &Cluster, flags: &[&str]) {
    // The checker repeats no request, and some objects have a parity of only 1.
    cluster.wait_for("all drives", || {
        let info = cluster.call(&Request::new("GET", "minio", "admin/v3/info")).body;
        serde_json::from_slice::<Value>(&info).unwrap()["backend"]["offlineDisks"] == 0
    });
    // The tier has a fixed port.
    let (checker, url) = (images.join("check.py"), cluster.url(cluster.addresses.len() - 1));
    let turn = File::open(&checker).unwrap();
    if cluster.path("tier").exists() {
        turn.lock().unwrap();
    }
    let mut command = Command::new("python3");
    command.arg(checker).arg(url).arg(cluster.path("want.json")).arg("--tier").args(flags);
    let summary = succeed(&mut command);
    assert!(!summary.contains("skipped"), "{summary}");
}

fn run_all_steps(name: &str, arrange: fn(Cluster) -> Cluster) {
    let Some(images) = std::env::var_os("BASALT_MINIO_IMAGES").map(PathBuf::from) else {
        return crate::skip(&format!("the takeover of the image {name}. Set BASALT_MINIO_IMAGES."));
    };
    let (cluster, mut killer) = (&mut arrange(unpack(&images, name)), Killer::new());
    let original = cluster.files();
    steps::check(cluster, 0, "ucket");
    cluster.assert_unchanged(&original, &[]);

    cluster.serve(CONFIRM);
    assert_eq!(cluster.call(&Request::new("PUT", "made-before-revert", "")).status, 200);
    killer.revert(cluster);
    cluster.assert_unchanged(&original, REVERTED);

    killer.take_over(cluster);
    compare(&images, cluster, &[]);
    assert!(!cluster.server(0).has_line(0, &["not Basalt data"]));
    cluster.assert_unchanged(&original, FENCED);

    killer.convert(cluster, "2MiB", |cluster| compare(&images, cluster, &[]));
    cluster.kill_all();
    cluster.serve(&[]);
    compare(&images, cluster, &["--finish"]);
}

#[test]
#[ignore = "slow"]
fn four_drives_on_four_nodes() {
    run_all_steps("four", Cluster::on_four_nodes);
}

#[test]
#[ignore = "slow"]
fn drives_of_four_releases() {
    run_all_steps("aged", |cluster| cluster);
}

#[test]
#[ignore = "slow"]
fn a_single_drive() {
    run_all_steps("single", |cluster| cluster);
}

#[test]
#[ignore = "slow"]
fn plain_files_of_2020() {
    run_all_steps("fs-2020", |cluster| cluster);
}

#[test]
#[ignore = "slow"]
fn plain_files_of_2021() {
    run_all_steps("fs-2021", |cluster| cluster);
}
