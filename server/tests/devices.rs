//! Tests the binary on block devices, using loop devices over temporary files. Creating them
//! requires root; without it, each test reports that it is skipped.

#[expect(dead_code, reason = "no headers are looked at here")]
mod client;
mod process;

use std::fs::{self, File};
use std::io::{BufRead, BufReader, PipeReader, Write};
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use basalt_engine::buffer::Buffer;
use basalt_engine::runtime::{DirectStorage, Options, start};
use basalt_engine::seam::{Storage, WriteSync};
use basalt_engine::units::{BlockCount, BlockIndex};
use client::{Client, SECRET, USER};
use process::{Running, basalt, free_ports, refusal, text};
use tempfile::{NamedTempFile, TempDir};

const ROOT: [(&str, &str); 2] = [("BASALT_ROOT_USER", USER), ("BASALT_ROOT_PASSWORD", SECRET)];
const BYTES: u64 = 128 << 20;

/// The kernel takes it apart when it is not open any more, however the test ends.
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

fn folder() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory")
}

fn address() -> String {
    format!("127.0.0.1:{}", free_ports::<1>()[0])
}

fn refused(folder: &Path, drives: &[&str]) -> String {
    refusal(folder, &[&["server", "--address", &address()], drives].concat(), &ROOT).1
}

struct Server {
    running: Running,
    client: Client,
    said: String,
    log: BufReader<PipeReader>,
}

impl Server {
    fn on(folder: &Path, drives: &[&str]) -> Self {
        let (address, (log, writer)) = (address(), std::io::pipe().expect("a pipe"));
        let arguments = [&["--address", &address], drives].concat();
        let mut running = Running::begin(folder, &arguments, &ROOT, writer);
        let said = running.await_serving();
        Self { running, client: Client { address }, said, log: BufReader::new(log) }
    }

    fn await_line(&mut self, wanted: &str) {
        let mut lines = (&mut self.log).lines();
        assert!(lines.any(|line| line.expect("UTF-8").contains(wanted)), "{wanted}");
    }
}

#[test]
fn devices_serve_are_replaced_and_inspected() {
    let Some(devices) = loops::<6>() else { return };
    let folder = folder();
    let here = folder.path();
    let plug = |name: &str, device: usize| {
        symlink(&devices[device].path, here.join("new")).expect("a link");
        fs::rename(here.join("new"), here.join(name)).expect("it takes the place");
    };
    let drives = ["d0", "d1", "d2", "d3"];
    drives.iter().zip(0..).for_each(|(name, device)| plug(name, device));
    let body: Vec<u8> = (0..3_000_000u32).map(|at| (at % 251) as u8).collect();
    let mut server = Server::on(here, &drives);
    assert!(server.said.contains("256 MiB usable of 512 MiB raw"), "{}", server.said);
    server.client.put("/photos", b"");
    server.client.put("/photos/large", &body);

    assert!(refused(here, &["d0"]).contains("the device is in use"));
    assert!(refusal(here, &["inspect", "d0"], &[]).1.contains("the device is in use"));
    assert!(refusal(here, &["replace", "d0"], &[]).1.contains("already contains a drive"));
    // While it runs: not by a device that has anything, and by that one once it has not.
    devices[4].write(BYTES - 1, b"x");
    plug("d0", 4);
    server.await_line("which is not Basalt data");
    devices[4].write(BYTES - 1, b"\0");
    server.await_line("drive healed");

    // After it was killed, at the operator's word.
    drop(server);
    plug("d1", 5);
    let mut server = Server::on(here, &drives);
    server.await_line("basalt replace");
    assert!(basalt(here, &["replace", "d1"], &[]).status.success());
    server.await_line("drive healed");
    server.running.stop();
    let inspected = basalt(here, &["inspect", "--verify", &devices[5].path], &[]);
    assert!(inspected.status.success(), "{}", text(&inspected.stderr));
    assert!(text(&inspected.stdout).contains("set 0, position 1"));

    // The two new ones alone have it.
    let server = Server::on(here, &[&devices[4].path, &devices[5].path, "gone2", "gone3"]);
    assert!(server.client.get("/photos/large") == body);
    assert!(!here.join("gone2").exists());
}

#[test]
fn devices_that_changed_their_names_are_used() {
    let Some(devices) = loops::<2>() else { return };
    let folder = folder();
    let server = Server::on(folder.path(), &[&devices[0].path, &devices[1].path]);
    server.client.put("/photos", b"");
    server.client.put("/photos/one", b"kept");
    server.running.stop();
    let mut server = Server::on(folder.path(), &[&devices[1].path, &devices[0].path]);
    server.await_line("drives have changed places");
    assert_eq!(server.client.get("/photos/one"), b"kept");
    server.client.put("/photos/two", b"both drives are needed for this");
}

#[test]
fn what_is_foreign_is_left_as_it_is_and_the_remedy_works() {
    let Some([device]) = loops() else { return };
    let folder = folder();
    let is_refused_for = |what: &str| {
        let before = device.content();
        let said = refused(folder.path(), &[&device.path]);
        assert!(said.contains(what), "{said}");
        assert!(refusal(folder.path(), &["replace", &device.path], &[]).1.contains(what));
        assert!(device.content() == before);
        let remedy = format!("wipefs --all {0} && blkdiscard --zeroout {0}", device.path);
        assert!(said.contains(&remedy), "{said}");
        run(Command::new("sh").args(["-c", &remedy]));
    };
    run(Command::new("mkfs.ext4").args(["-q", &device.path]));
    is_refused_for("an ext4 file system");
    for at in [8192, 2 << 20, BYTES / 2, BYTES - 4096] {
        device.write(at, b"x");
        is_refused_for(&format!("data in the block at byte {at}"));
    }
    // Beside a directory; and what is made over a drive is foreign too.
    let server = Server::on(folder.path(), &[&device.path, "directory"]);
    server.client.put("/photos", b"");
    server.running.stop();
    device.write(510, b"\x55\xaa");
    is_refused_for("a partition table");
}

#[test]
fn names_of_devices_are_checked() {
    let Some([device]) = loops() else { return };
    let folder = folder();
    symlink(&device.path, folder.path().join("link")).expect("a link");
    assert!(refused(folder.path(), &[&device.path, "link"]).contains("are the same device"));
    let missing = format!("{}-missing", device.path);
    assert!(refused(folder.path(), &[&missing]).contains("attach the device"));
    assert!(!Path::new(&missing).exists());
    let (_, said) = refusal(folder.path(), &["server", "--address", &address(), &device.path], &[]);
    assert!(said.contains("set BASALT_ROOT_USER"), "{said}");
}

#[test]
fn a_device_gives_up_what_is_discarded_and_a_file_does_not() {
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
