//! Tests the binary on block devices, using loop devices over temporary files. Creating them
//! requires root; without it, each test reports that it is skipped.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use basalt_engine::buffer::Buffer;
use basalt_engine::runtime::{DirectStorage, Options, start};
use basalt_engine::seam::{Storage, WriteSync};
use basalt_engine::units::{BlockCount, BlockIndex};
use basalt_harness::{Cluster, ROOT, free_address, server_program, text};
use tempfile::NamedTempFile;

const BYTES: u64 = 128 << 20;

/// A loop device. The kernel detaches it once it is closed, however the test ends.
struct Loop {
    path: String,
    open: File,
    file: NamedTempFile,
}

impl Loop {
    fn new() -> Self {
        let file = NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a file");
        file.as_file().set_len(BYTES).expect("it may have holes");
        let path = run(Command::new("losetup").args(["--find", "--show"]).arg(file.path()));
        let open = File::options().read(true).write(true).open(&path).expect("it is there");
        run(Command::new("losetup").args(["--detach", &path]));
        Self { path, open, file }
    }

    fn write(&self, at: u64, bytes: &[u8]) {
        self.open.write_all_at(bytes, at).and_then(|()| self.open.sync_all()).expect("written");
    }

    fn content(&self) -> Vec<u8> {
        fs::read(self.file.path()).expect("read")
    }
}

fn loops<const N: usize>() -> Option<[Loop; N]> {
    if let Err(error) = File::options().write(true).open("/dev/loop-control") {
        let _ = writeln!(std::io::stdout(), "SKIPPED: there are no loop devices here: {error}");
        return None;
    }
    Some([(); N].map(|()| Loop::new()))
}

fn run(command: &mut Command) -> String {
    let output = command.output().expect("it is installed");
    assert!(output.status.success(), "{command:?}: {}", text(&output.stderr));
    text(&output.stdout).trim().to_owned()
}

fn new_node() -> Cluster {
    Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 1)
}

/// Uses another address than the node, which may be running.
fn refused(cluster: &Cluster, drives: &[&str]) -> String {
    let address = free_address().expect("a port").to_string();
    cluster.refusal(&[&["server", "--address", &address], drives].concat(), &ROOT).1
}

#[test]
fn devices_serve_are_replaced_and_inspected() {
    let Some(devices) = loops::<6>() else { return };
    let mut cluster = new_node();
    let directory = cluster.path("");
    let plug = |name: &str, device: usize| {
        symlink(&devices[device].path, directory.join("new")).expect("a link");
        fs::rename(directory.join("new"), directory.join(name)).expect("it takes the place");
    };
    let drives = ["d0", "d1", "d2", "d3"];
    drives.iter().zip(0..).for_each(|(name, device)| plug(name, device));
    let body: Vec<u8> = (0..3_000_000u32).map(|at| (at % 251) as u8).collect();
    let said = cluster.start(&drives);
    assert!(said.contains("218.7 MiB usable of 437.4 MiB raw"), "{said}");
    cluster.client(0).put("/photos", b"");
    cluster.client(0).put("/photos/large", &body);

    assert!(refused(&cluster, &["d0"]).contains("the device is in use"));
    assert!(cluster.refusal(&["inspect", "d0"], &[]).1.contains("the device is in use"));
    assert!(cluster.refusal(&["replace", "d0"], &[]).1.contains("already contains a drive"));
    // While the server runs, a device with data is refused as a replacement, and accepted once it is empty.
    devices[4].write(BYTES - 1, b"x");
    plug("d0", 4);
    cluster.await_line(0, &["it has no valid superblock, but holds data"]);
    let mark = cluster.server(0).log_mark();
    devices[4].write(BYTES - 1, b"\0");
    cluster.wait_until("healing", || cluster.server(0).has_line(mark, &["drive healed"]));

    // After a kill, a drive is replaced only by the operator's `basalt replace`.
    cluster.kill(0);
    plug("d1", 5);
    cluster.start(&drives);
    cluster.await_line(0, &["basalt replace"]);
    let mark = cluster.server(0).log_mark();
    assert!(cluster.run(&["replace", "d1"], &[]).status.success());
    cluster.wait_until("healing", || cluster.server(0).has_line(mark, &["drive healed"]));
    cluster.stop(0);
    let inspected = cluster.run(&["inspect", "--verify", &devices[5].path], &[]);
    assert!(inspected.status.success(), "{}", text(&inspected.stderr));
    assert!(text(&inspected.stdout).contains("set 0, position 1"));

    // The two new drives alone can serve the object.
    cluster.start(&[&devices[4].path, &devices[5].path, "gone2", "gone3"]);
    assert!(cluster.client(0).get("/photos/large") == body);
    assert!(!cluster.path("gone2").exists());
}

#[test]
fn devices_that_changed_their_names_are_used() {
    let Some(devices) = loops::<2>() else { return };
    let mut cluster = new_node();
    cluster.start(&[&devices[0].path, &devices[1].path]);
    cluster.client(0).put("/photos", b"");
    cluster.client(0).put("/photos/one", b"kept");
    cluster.stop(0);
    cluster.start(&[&devices[1].path, &devices[0].path]);
    cluster.await_line(0, &["drives have changed places"]);
    assert_eq!(cluster.client(0).get("/photos/one"), b"kept");
    cluster.client(0).put("/photos/two", b"both drives are needed for this");
}

#[test]
fn a_device_with_foreign_data_is_left_unchanged_and_the_remedy_works() {
    let Some([device]) = loops() else { return };
    let mut cluster = new_node();
    let is_refused_for = |cluster: &Cluster, what: &str| {
        let before = device.content();
        let said = refused(cluster, &[&device.path]);
        assert!(said.contains(what), "{said}");
        assert!(cluster.refusal(&["replace", &device.path], &[]).1.contains(what));
        assert!(device.content() == before);
        let remedy = format!("wipefs --all {0} && blkdiscard --zeroout {0}", device.path);
        assert!(said.contains(&remedy), "{said}");
        run(Command::new("sh").args(["-c", &remedy]));
    };
    run(Command::new("mkfs.ext4").args(["-q", &device.path]));
    is_refused_for(&cluster, "an ext4 file system");
    for at in [8192, 2 << 20, BYTES / 2, BYTES - 4096] {
        device.write(at, b"x");
        is_refused_for(&cluster, &format!("data in the block at byte {at}"));
    }
    // The device is used together with a directory. Data written over a formatted drive is foreign too.
    cluster.start(&[&device.path, "directory"]);
    cluster.client(0).put("/photos", b"");
    cluster.stop(0);
    device.write(510, b"\x55\xaa");
    is_refused_for(&cluster, "a partition table");
}

#[test]
fn names_of_devices_are_checked() {
    let Some([device]) = loops() else { return };
    let cluster = new_node();
    symlink(&device.path, cluster.path("link")).expect("a link");
    assert!(refused(&cluster, &[&device.path, "link"]).contains("are the same device"));
    let missing = format!("{}-missing", device.path);
    assert!(refused(&cluster, &[&missing]).contains("attach the device"));
    assert!(!Path::new(&missing).exists());
    let (_, said) = cluster.refused_start(&[&device.path], &[]);
    assert!(said.contains("set BASALT_ROOT_USER"), "{said}");
}

#[test]
fn discard_frees_blocks_on_a_device_but_not_in_a_file() {
    let Some([device]) = loops() else { return };
    let file = NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a file");
    let cases =
        [(PathBuf::from(&device.path), &device.file, true), (file.path().into(), &file, false)];
    for (path, backing, discards) in cases {
        let core = start(&Options::new(1, 8 << 20), move |runtime| {
            let path = path.clone();
            async move {
                let storage =
                    DirectStorage::open(&runtime, &path, BlockCount(1024)).await.expect("opened");
                assert_eq!(storage.geometry().discards, discards);
                storage.grow(BlockCount(1024)).await.expect("there is room");
                let mut blocks = Buffer::zeroed(BlockCount(1024));
                blocks.fill(7);
                storage.write(BlockIndex(0), blocks, WriteSync::Durable).await.expect("written");
                storage.discard(BlockIndex(1), BlockCount(1022)).await.expect("discarded");
                storage.give_up();
                assert!(storage.discard(BlockIndex(0), BlockCount(1)).await.is_err());
            }
        });
        core.expect("it starts").join().expect("it ends well");
        let taken = backing.as_file().metadata().expect("it is there").blocks() * 512;
        assert_eq!(taken < 1 << 20, discards, "{taken}");
        let content = fs::read(backing.path()).expect("read");
        assert_eq!([content[4095], content[1023 * 4096]], [7, 7]);
    }
}

#[test]
fn a_data_file_on_a_full_btrfs_can_be_overwritten() {
    let Some([device]) = loops() else { return };
    let point = tempfile::tempdir().expect("a directory");
    let script = r#"mkfs.btrfs --quiet --mixed "$0" && mount "$0" "$1" && chattr +c "$1""#;
    let mounted = Command::new("sh").args(["-c", script, &device.path]).arg(point.path()).output();
    if !mounted.is_ok_and(|output| output.status.success()) {
        let _ =
            writeln!(std::io::stdout(), "SKIPPED: Btrfs. It needs btrfs-progs and kernel support.");
        return;
    }
    // The mount lasts as long as this descriptor, however the test ends.
    let root = File::open(point.path()).expect("mounted");
    run(Command::new("umount").arg("--lazy").arg(point.path()));
    let path = PathBuf::from(format!("/proc/self/fd/{}/data", root.as_raw_fd()));
    let core = start(&Options::new(1, 8 << 20), move |runtime| {
        let (path, length) = (path.clone(), BlockCount::covering(BYTES / 4 * 3));
        async move {
            let storage = DirectStorage::create(&runtime, &path, length).await.expect("created");
            storage.grow(length).await.expect("there is room");
            // With copy-on-write, the block that the second pass omits keeps its whole extent allocated.
            for blocks in [256, 255].map(BlockCount) {
                for at in (0..length.0).step_by(256).map(BlockIndex) {
                    let written =
                        storage.write(at, Buffer::zeroed(blocks), WriteSync::Cached).await;
                    assert_eq!(written, Ok(()), "{at:?}");
                }
                storage.flush().await.expect("flushed");
            }
        }
    });
    core.expect("it starts").join().expect("it ends well");
}
