//! The built binary on drives that changed places, that were truncated, and that have several data files.

#[expect(dead_code, reason = "no headers are looked at here")]
mod client;
mod process;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_engine::runtime::files::{capacity_bytes, further_files};
use client::{Client, SECRET, USER};
use process::{Running, Variables, basalt, free_ports, refusal, text};
use tempfile::TempDir;

const ROOT: [(&str, &str); 2] = [("BASALT_ROOT_USER", USER), ("BASALT_ROOT_PASSWORD", SECRET)];
/// No multiple of a segment or a run, so that reads and writes cross the ends of files.
const FILE_BYTES: u64 = 49 << 20;
const SMALL_FILES: [(&str, &str); 3] = [ROOT[0], ROOT[1], ("BASALT_FILE_SIZE_MAX", "49MiB")];
const OBJECTS: u8 = 6;
/// Between two looks at the log, and how many there are: for far longer than anything takes.
const LOOKS: (Duration, usize) = (Duration::from_millis(100), 3000);

struct Server {
    running: Running,
    client: Client,
    log: PathBuf,
}

impl Server {
    fn on(place: &Path, drives: &[&str], variables: &Variables) -> Self {
        let client = Client { address: format!("127.0.0.1:{}", free_ports::<1>()[0]) };
        let arguments = [&["--address", &client.address], drives].concat();
        let variables = [variables, &[("BASALT_BROWSER", "off")]].concat();
        let log = place.join("log");
        let mut running =
            Running::begin(place, &arguments, &variables, File::create(&log).expect("a log"));
        running.await_serving();
        Self { running, client, log }
    }

    /// With paths as the command line has them.
    fn log(&self) -> String {
        let place = self.log.parent().expect("a directory").display();
        fs::read_to_string(&self.log).expect("a log").replace(&format!("{place}/"), "")
    }

    fn await_line(&self, wanted: &str) {
        let mut looks = (0..LOOKS.1).map(|_| std::thread::sleep(LOOKS.0));
        assert!(looks.any(|()| self.log().contains(wanted)), "{wanted}: {}", self.log());
    }

    fn put(&self, bytes: usize) {
        self.client.put("/photos", &[]);
        (0..OBJECTS).for_each(|id| self.client.put(&format!("/photos/{id}"), &body(id, bytes)));
    }

    fn check(&self, bytes: usize) {
        for id in 0..OBJECTS {
            assert!(self.client.get(&format!("/photos/{id}")) == body(id, bytes), "object {id}");
        }
    }

    fn stop(self) -> String {
        let log = self.log();
        self.running.stop();
        assert!(!log.contains("panicked"), "{log}");
        log
    }
}

fn body(id: u8, bytes: usize) -> Vec<u8> {
    let mut body: Vec<u8> = (0..251).map(|at| at ^ id).collect::<Vec<u8>>().repeat(bytes / 251 + 1);
    body.truncate(bytes);
    body
}

fn folder() -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let path = folder.path().canonicalize().expect("it is there");
    (folder, path)
}

fn swap(place: &Path, one: &str, other: &str) {
    for (from, to) in [(one, "aside"), (other, one), ("aside", other)] {
        fs::rename(place.join(from), place.join(to)).expect("a directory");
    }
}

fn inspected(place: &Path, drive: &str) -> (bool, String) {
    let said = basalt(place, &["inspect", drive, "--verify"], &[]);
    (said.status.success(), text(&said.stdout) + &text(&said.stderr))
}

fn data_files(drive: &Path) -> Vec<PathBuf> {
    let first = drive.join("basalt.data");
    let further = further_files(&first).expect("a directory").into_iter().map(|(_, path)| path);
    [first].into_iter().chain(further).collect()
}

#[test]
fn drives_that_changed_places_are_used_also_across_sets() {
    let (_folder, place) = folder();
    let variables = [ROOT[0], ROOT[1], ("BASALT_ERASURE_SET_DRIVE_COUNT", "2")];
    let server = Server::on(&place, &["d{1...4}"], &variables);
    server.put(100_000);
    assert!(!server.stop().contains("changed places"));
    swap(&place, "d1", "d3");
    swap(&place, "d2", "d3");

    let server = Server::on(&place, &["d{1...4}"], &variables);
    server.check(100_000);
    server.client.put("/photos/new", b"every drive is needed for this");
    let log = server.stop();
    let moves = ": d1 has the drive of d3; d2 has the drive of d1; d3 has the drive of d2\n";
    assert!(log.contains(moves) && log.matches("changed places").count() == 1, "{log}");
    assert!(!log.contains("stays offline"), "{log}");
}

#[test]
fn an_empty_path_is_formatted_only_for_a_drive_that_is_gone() {
    let (_folder, place) = folder();
    let variables = [ROOT[0], ROOT[1], ("BASALT_ERASURE_SET_DRIVE_COUNT", "4")];
    let server = Server::on(&place, &["d{1...8}"], &variables);
    server.put(100_000);
    // The drive of d5 is gone, and that of d1 appears in its place.
    fs::rename(place.join("d5"), place.join("gone")).unwrap();
    fs::rename(place.join("d1"), place.join("d5")).unwrap();
    fs::create_dir(place.join("d1")).unwrap();
    server.await_line("its drive is at d5 now");
    server.stop();
    assert_eq!(fs::read_dir(place.join("d1")).unwrap().count(), 0);

    assert!(basalt(&place, &["replace", "d1"], &[]).status.success());
    let server = Server::on(&place, &["d{1...8}"], &variables);
    server.await_line("drive healed");
    server.check(100_000);
    let log = server.stop();
    assert!(log.contains("d1 takes the place of d5; d5 has the drive of d1"), "{log}");
    assert!(inspected(&place, "d1").1.contains("set 1, position 0"));
    assert!(inspected(&place, "d5").1.contains("set 0, position 0"));
}

#[test]
fn a_drive_continues_in_further_files_whatever_the_limit_is_later() {
    const BYTES: usize = 9 << 20;
    let (_folder, place) = folder();
    let server = Server::on(&place, &["d"], &SMALL_FILES);
    server.put(BYTES);
    server.check(BYTES);
    server.stop();
    let files = data_files(&place.join("d"));
    assert!(files.len() > 2, "{files:?}");
    assert!(files.iter().all(|file| fs::metadata(file).unwrap().len() <= FILE_BYTES));
    let (is_sound, said) = inspected(&place, "d");
    assert!(is_sound && said.contains(&format!("data files   {}", files.len())), "{said}");
    assert!(
        ["4", "5", "6"].iter().any(|at| said.contains(&format!("format       {at}"))),
        "{said}"
    );

    let server = Server::on(&place, &["d"], &ROOT);
    server.check(BYTES);
    server.client.put("/photos/more", &body(9, 8 * BYTES));
    assert!(server.client.get("/photos/more") == body(9, 8 * BYTES));
    assert!(!server.stop().contains("not Basalt data"));
    assert_eq!(data_files(&place.join("d")), files, "the last file grows");

    // Neither is an empty place.
    File::create(&files[0]).unwrap();
    let address = format!("127.0.0.1:{}", free_ports::<1>()[0]);
    let start = ["server", "--allow-buffered", "--address", &address, "d"];
    assert!(refusal(&place, &start, &ROOT).1.contains("no valid superblock"));
    fs::remove_file(&files[0]).unwrap();
    for command in [&start[..], &["replace", "d"]] {
        assert!(refusal(&place, command, &ROOT).1.contains("a further data file of a drive"));
    }
    assert!(files[1..].iter().all(|file| file.exists()));
}

#[test]
fn a_missing_or_truncated_further_file_is_reported_and_healed() {
    const BYTES: usize = 9 << 20;
    let (_folder, place) = folder();
    let server = Server::on(&place, &["d{1...2}"], &SMALL_FILES);
    server.put(BYTES);
    server.stop();
    let harms: [fn(&Path); 2] = [
        |file| fs::remove_file(file).unwrap(),
        |file| File::options().write(true).open(file).unwrap().set_len(5000).unwrap(),
    ];
    for harm in harms {
        let files = data_files(&place.join("d1"));
        let written_mebibytes = |file: &&PathBuf| {
            let (file, mut bytes) = (File::open(file).unwrap(), [0; 64]);
            let places = (0..FILE_BYTES).step_by(1 << 20);
            places
                .filter(|at| file.read_exact_at(&mut bytes, *at).is_ok() && bytes != [0; 64])
                .count()
        };
        // The first two files have the journal and the index.
        harm(files[2..].iter().max_by_key(written_mebibytes).expect("a file with shards"));
        let (is_sound, said) = inspected(&place, "d1");
        assert!(!is_sound && said.contains("truncated or missing"), "{said}");

        // Only a stopped drive can be inspected, so the server gets more time with each start.
        let mut seconds = 1..20;
        while !inspected(&place, "d1").0 {
            let time = Duration::from_secs(seconds.next().expect("it is healed"));
            let server = Server::on(&place, &["d{1...2}"], &SMALL_FILES);
            server.await_line("truncated drive was checked");
            server.check(BYTES);
            std::thread::sleep(time);
            server.stop();
        }
        assert_eq!(data_files(&place.join("d1"))[..files.len()], files);
    }
}

#[test]
fn a_file_that_is_truncated_while_the_server_runs_is_noticed() {
    let (_folder, place) = folder();
    let server = Server::on(&place, &["d{1...4}"], &ROOT);
    server.put(300_000);
    let file = File::options().write(true).open(place.join("d1/basalt.data")).unwrap();
    file.set_len(2 << 20).unwrap();
    server.await_line("its data file was truncated");
    server.check(300_000);
    server.stop();
}

#[test]
fn a_limit_that_is_no_size_is_refused() {
    let (_folder, place) = folder();
    for value in ["large", "1MiB"] {
        let variables = [ROOT[0], ROOT[1], ("BASALT_FILE_SIZE_MAX", value)];
        let address = format!("127.0.0.1:{}", free_ports::<1>()[0]);
        let (_, said) = refusal(&place, &["server", "--address", &address, "d"], &variables);
        assert!(said.contains("16MiB or more") && !place.join("d").exists(), "{said}");
    }
}

#[test]
fn capacity_stays_while_drives_grow_and_follows_the_file_system() {
    const TIB: u64 = 1 << 40;
    let empty = capacity_bytes(0, 100 * TIB, 4);
    assert_eq!(empty, 25 * TIB / 100 * 95 + 25 * TIB % 100);
    assert_eq!(capacity_bytes(20 * TIB, 20 * TIB, 4), empty);
    assert!(capacity_bytes(20 * TIB, 60 * TIB, 4) > 33 * TIB);
    assert_eq!(capacity_bytes(20 * TIB, TIB, 4), 20 * TIB, "the rest is the file system's");
}
