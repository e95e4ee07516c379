//! The built binary, without any flag, on the volumes that containers get: tmpfs, ramfs, overlay
//! and FUSE. The mounts need root, and FUSE needs `bindfs`, which supports no fallocate.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use basalt_harness::{Cluster, ROOT, server_program, text};

const TMPFS: &str = "mount -t tmpfs -o size=64m none data";
const OVERLAY: &str = "mkdir lower upper work
    mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work none data";
const FUSE_ON_TMPFS: &str = "mount -t tmpfs -o size=64m none below; bindfs below data";
const SIZES: [usize; 3] = [10, 100_000, 3 << 20];

/// The mounts of a script, at `data` and `below`. They end with the test, however it ends.
struct Mounts(Child);

impl Mounts {
    fn new(cluster: &Cluster, commands: &str) -> Option<Self> {
        let script = format!(
            "set -e; trap 'umount --lazy --quiet data below' EXIT; mkdir -p data below\n\
             {commands}\necho mounted; cat"
        );
        let mut command = Command::new("sh");
        command.args(["-c", &script]).current_dir(cluster.path("")).process_group(0);
        let mut mounts =
            Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a shell"));
        let line = BufReader::new(mounts.0.stdout.take().expect("a pipe")).lines().next();
        if line.is_none() {
            // This bypasses the capture of a passing test's output.
            _ = writeln!(io::stdout(), "SKIPPED: {commands:?} needs root and these programs");
        }
        line.map(|_| mounts)
    }
}

impl Drop for Mounts {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        _ = self.0.wait();
    }
}

fn new_cluster(nodes: usize) -> Cluster {
    Cluster::new(server_program!(), nodes).with(&[("BASALT_BROWSER", "off"), ("BASALT_CORES", "1")])
}

/// Unlike [`Cluster::start`], this passes no `--allow-buffered`.
fn start(cluster: &mut Cluster, nodes: &[usize], drives: &[&str]) {
    for &node in nodes {
        let mut command = cluster.command(&["server", "--address"]);
        command.arg(cluster.addresses[node].to_string()).args(drives);
        cluster.spawn(node, &mut command);
    }
    nodes.iter().for_each(|node| drop(cluster.await_serving(*node)));
}

fn body(seed: usize, bytes: usize) -> Vec<u8> {
    let period: Vec<u8> = (0..251).map(|at| (at ^ seed) as u8).collect();
    period.repeat(bytes / 251 + 1)[..bytes].to_vec()
}

fn write_objects(cluster: &Cluster) {
    cluster.client(0).put("/photos", &[]);
    for bytes in SIZES {
        cluster.client(0).put(&format!("/photos/{bytes}"), &body(1, bytes));
    }
}

fn check_objects(cluster: &Cluster) {
    for bytes in SIZES {
        assert!(cluster.client(0).get(&format!("/photos/{bytes}")) == body(1, bytes), "{bytes}");
    }
}

fn serves_across_a_kill(commands: &str, risk: &str) {
    let mut cluster = new_cluster(1);
    let Some(_mounts) = Mounts::new(&cluster, commands) else { return };
    start(&mut cluster, &[0], &["data"]);
    cluster.await_line(0, &["WARN", "can lose its data", risk]);
    write_objects(&cluster);
    cluster.kill(0);
    start(&mut cluster, &[0], &["data"]);
    check_objects(&cluster);
    cluster.client(0).put("/photos/later", &body(2, 1 << 20));
    assert!(!cluster.stop(0).contains("ERROR"));

    let report = text(&cluster.run(&["doctor", "data"], &[]).stdout);
    assert!(report.contains(risk), "{report}");
    assert!(cluster.run(&["inspect", "--verify", "data"], &[]).status.success());
}

#[test]
fn tmpfs_of_64_mib() {
    serves_across_a_kill(TMPFS, "in memory");
}

#[test]
fn ramfs_without_direct_io_fallocate_or_a_size() {
    serves_across_a_kill("mount -t ramfs none data", "in memory");
}

#[test]
fn overlay() {
    serves_across_a_kill(OVERLAY, "container's own file system");
}

#[test]
fn overlay_on_a_layer_without_direct_io() {
    let commands = "mount -t ramfs none below; mkdir lower below/upper below/work
        mount -t overlay -o lowerdir=lower,upperdir=below/upper,workdir=below/work none data";
    serves_across_a_kill(commands, "container's own file system");
}

#[test]
fn fuse() {
    serves_across_a_kill("bindfs below data", "FUSE");
}

#[test]
fn a_drive_in_the_lower_layer_is_copied_up() {
    let mut cluster = new_cluster(1);
    start(&mut cluster, &[0], &["lower"]);
    write_objects(&cluster);
    cluster.stop(0);
    let commands = OVERLAY.replace("mkdir", "mkdir -p");
    let Some(_mounts) = Mounts::new(&cluster, &commands) else { return };
    start(&mut cluster, &[0], &["data"]);
    check_objects(&cluster);
    cluster.client(0).put("/photos/later", &body(2, 1 << 20));
    assert!(!cluster.stop(0).contains("fenced"));
}

#[test]
fn a_new_drive_takes_little_of_a_large_tmpfs() {
    let mut cluster = new_cluster(1);
    let Some(_mounts) = Mounts::new(&cluster, &TMPFS.replace("64m", "8g")) else { return };
    start(&mut cluster, &[0], &["data"]);
    write_objects(&cluster);
    let length = fs::metadata(cluster.path("data/basalt.data")).unwrap().len();
    assert!(length < 64 << 20, "{length}");
}

#[test]
fn a_volume_that_is_too_small_is_refused() {
    let cluster = new_cluster(1);
    let Some(_mounts) = Mounts::new(&cluster, &TMPFS.replace("64m", "16m")) else { return };
    let (_, error) = cluster.refused_start(&["data"], &ROOT);
    assert!(error.contains("at least 40 MiB"), "{error}");
}

/// A copy of the device lacks whatever is only in the page cache, as after a power cut.
#[test]
fn writes_without_direct_io_reach_the_device_before_their_response() {
    let mut cluster = new_cluster(1);
    let commands = "truncate --size 200M disk; mkfs.ext4 -q disk; mount -o loop disk below
        bindfs below data";
    let Some(mounts) = Mounts::new(&cluster, commands) else { return };
    start(&mut cluster, &[0], &["data"]);
    write_objects(&cluster);
    cluster.kill(0);
    fs::copy(cluster.path("disk"), cluster.path("copy")).unwrap();
    drop(mounts);

    let _mounts = Mounts::new(&cluster, "mount -o loop copy data").unwrap();
    start(&mut cluster, &[0], &["data"]);
    check_objects(&cluster);
}

/// Writes objects of 1 MiB below `prefix` until one fails. Returns their number and that status.
fn fill(cluster: &Cluster, prefix: &str) -> (usize, u16) {
    let put = |index| {
        let target = format!("/photos/{prefix}{index}");
        (index, cluster.client(0).exchange("PUT", &target, &[], &body(index, 1 << 20)).status)
    };
    (0..100).map(put).find(|(_, status)| *status != 200).expect("the volume has 64 MiB")
}

fn survives_a_full_volume(commands: &str) {
    let mut cluster = new_cluster(1);
    let Some(_mounts) = Mounts::new(&cluster, commands) else { return };
    start(&mut cluster, &[0], &["data"]);
    write_objects(&cluster);
    let check = |cluster: &Cluster, prefix: &str, count: usize| {
        check_objects(cluster);
        for index in 0..count {
            let found = cluster.client(0).get(&format!("/photos/{prefix}{index}"));
            assert!(found == body(index, 1 << 20), "{prefix}{index}");
        }
    };
    let await_space = |cluster: &Cluster| {
        let put = || cluster.client(0).exchange("PUT", "/photos/more", &[], &body(0, 1 << 20));
        cluster.wait_until("the drive accepts writes", || put().status == 200);
    };

    // Another program takes all space, including that of blocks which the drive could not reserve.
    let mut ballast = fs::File::create(cluster.path("data/ballast")).expect("a file");
    while ballast.write_all(&[1; 1 << 16]).is_ok() {}
    drop(ballast);
    let (early, status) = fill(&cluster, "early");
    assert_eq!(status, 507);
    cluster.kill(0);
    start(&mut cluster, &[0], &["data"]);
    check(&cluster, "early", early);
    fs::remove_file(cluster.path("data/ballast")).expect("a file");
    await_space(&cluster);

    let (late, status) = fill(&cluster, "late");
    assert!(status == 507 && early + late > 30, "{status} after {early} and {late} MiB");
    cluster.kill(0);
    start(&mut cluster, &[0], &["data"]);
    check(&cluster, "late", late);
    for index in 0..late {
        cluster.client(0).call("DELETE", &format!("/photos/late{index}"), &[]);
    }
    await_space(&cluster);
    check(&cluster, "early", early);
}

#[test]
fn a_full_tmpfs() {
    survives_a_full_volume(TMPFS);
}

#[test]
fn a_full_volume_without_fallocate() {
    survives_a_full_volume(FUSE_ON_TMPFS);
}

/// The node has no formatted drive left, so only its peers know that this is no first start.
#[test]
fn a_node_without_its_volume_does_not_heal_into_its_container() {
    let mut cluster = new_cluster(3);
    let Some(_mounts) = Mounts::new(&cluster, OVERLAY) else { return };
    // The last drive's path leads to its volume, and later to the overlay.
    let link = |cluster: &Cluster, target: &str| {
        fs::create_dir_all(cluster.path(target)).unwrap();
        _ = fs::remove_file(cluster.path("d2"));
        std::os::unix::fs::symlink(target, cluster.path("d2")).unwrap();
    };
    let urls = [0, 1, 2].map(|node| cluster.drive_url(node, &format!("d{node}")));
    let drives = urls.each_ref().map(String::as_str);
    link(&cluster, "volume");
    start(&mut cluster, &[0, 1, 2], &drives);
    write_objects(&cluster);
    cluster.stop(2);

    link(&cluster, "data/unmounted");
    start(&mut cluster, &[2], &drives);
    cluster.await_line(2, &["drive stays offline", "volume is probably not mounted"]);
    check_objects(&cluster);
    assert_eq!(fs::read_dir(cluster.path("d2")).unwrap().count(), 0);

    assert!(cluster.run(&["replace", "d2"], &[]).status.success());
    cluster.await_line(2, &["drive healed"]);
}

#[test]
fn a_pool_whose_volumes_are_missing_is_not_added() {
    let mut cluster = new_cluster(1);
    let Some(_mounts) = Mounts::new(&cluster, OVERLAY) else { return };
    start(&mut cluster, &[0], &["d{1...2}"]);
    write_objects(&cluster);
    cluster.stop(0);

    let pools = ["d{1...2}", "data/d{1...2}"];
    ["data/d1", "data/d2"].iter().for_each(|drive| fs::create_dir(cluster.path(drive)).unwrap());
    let (_, error) = cluster.refused_start(&[&["--confirm", "mounts"][..], &pools].concat(), &ROOT);
    assert!(
        error.contains("probably not mounted") && error.contains("--allow-buffered"),
        "{error}"
    );
    assert!(!cluster.path("data/d1/basalt.data").exists());
    start(&mut cluster, &[0], &[&["--allow-buffered"][..], &pools].concat());
    check_objects(&cluster);
}

#[test]
fn a_new_cluster_starts_on_tmpfs() {
    let mut cluster = new_cluster(2);
    let Some(_mounts) = Mounts::new(&cluster, &TMPFS.replace("64m", "256m")) else { return };
    let urls = [0, 1].map(|node| cluster.drive_url(node, &format!("data/d{node}")));
    start(&mut cluster, &[0, 1], &urls.each_ref().map(String::as_str));
    write_objects(&cluster);
    check_objects(&cluster);
}

/// As Kubernetes prepares it for a pod: only the group has access, and `lost+found` is root's.
#[test]
fn a_root_owned_volume_with_a_non_root_server() {
    const USER: u32 = 12_345;
    let mut cluster = new_cluster(1);
    let commands = format!(
        "{TMPFS}; chmod 755 . data; mkdir -m 700 data/lost+found; mkdir data/events; cp {} basalt",
        server_program!()
    );
    let Some(_mounts) = Mounts::new(&cluster, &commands) else { return };
    let server_on = |drive| {
        let mut command = Command::new(cluster.path("basalt"));
        command.args(["server", "--address", &cluster.addresses[0].to_string(), drive]);
        command.env_clear().envs(&cluster.environment).current_dir(cluster.path(""));
        command.uid(USER).gid(USER).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    };
    std::fs::create_dir(cluster.path("unmounted")).unwrap();
    let error = text(&server_on("unmounted").output().unwrap().stderr);
    assert!(error.contains("mount the drive") && !error.contains("chown"), "{error}");

    let mut command = server_on("data");
    let error = text(&command.output().unwrap().stderr);
    assert!(error.contains(&format!("chown -R {USER}:{USER}")), "{error}");

    // With the sticky bit, the user cannot remove root's folder.
    let script = format!("chgrp {USER} data && chmod 3775 data");
    let changed = Command::new("sh").args(["-c", &script]).current_dir(cluster.path("")).status();
    assert!(changed.unwrap().success());
    cluster.spawn(0, &mut command);
    cluster.await_serving(0);
    cluster.client(0).put("/events/key", b"value");
    cluster.await_line(0, &["cannot remove the folder of a bucket"]);
}
