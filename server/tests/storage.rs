//! The built binary on drives that changed places, that were truncated, and that have several data files.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_engine::record::SMALL_SHARD_BYTES_MAX;
use basalt_engine::runtime::files::{capacity_bytes, further_files};
use basalt_harness::{Cluster, ROOT, Variables, server_program, text};

/// No multiple of a segment or a run, so that reads and writes cross the ends of files.
const FILE_BYTES: u64 = 49 << 20;
const FILE_SIZE_MAX: &str = "BASALT_FILE_SIZE_MAX";
const SMALL_FILES: [(&str, &str); 1] = [(FILE_SIZE_MAX, "49MiB")];
const OBJECTS: u8 = 6;

fn new_node(variables: &Variables) -> Cluster {
    Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 1)
        .with(variables)
        .with(&[("BASALT_BROWSER", "off")])
}

fn put(cluster: &Cluster, bytes: usize) {
    cluster.client(0).put("/photos", &[]);
    (0..OBJECTS).for_each(|id| cluster.client(0).put(&format!("/photos/{id}"), &body(id, bytes)));
}

fn check(cluster: &Cluster, bytes: usize) {
    for id in 0..OBJECTS {
        assert!(cluster.client(0).get(&format!("/photos/{id}")) == body(id, bytes), "object {id}");
    }
}

/// Returns the node's output, with paths as the command line has them.
fn stop(cluster: &mut Cluster) -> String {
    cluster.stop(0).replace(&cluster.path("").display().to_string(), "")
}

fn body(id: u8, bytes: usize) -> Vec<u8> {
    let mut body: Vec<u8> = (0..251).map(|at| at ^ id).collect::<Vec<u8>>().repeat(bytes / 251 + 1);
    body.truncate(bytes);
    body
}

fn swap(cluster: &Cluster, one: &str, other: &str) {
    for (from, to) in [(one, "aside"), (other, one), ("aside", other)] {
        fs::rename(cluster.path(from), cluster.path(to)).expect("a directory");
    }
}

fn inspected(cluster: &Cluster, drive: &str) -> (bool, String) {
    let said = cluster.run(&["inspect", drive, "--verify"], &[]);
    (said.status.success(), text(&said.stdout) + &text(&said.stderr))
}

fn data_files(drive: &Path) -> Vec<PathBuf> {
    let first = drive.join("basalt.data");
    let further = further_files(&first).expect("a directory").into_iter().map(|(_, path)| path);
    [first].into_iter().chain(further).collect()
}

#[test]
fn drives_that_changed_places_are_used_also_across_sets() {
    let mut cluster = new_node(&[("BASALT_ERASURE_SET_DRIVE_COUNT", "2")]);
    cluster.start(&["d{1...4}"]);
    put(&cluster, 100_000);
    assert!(!cluster.stop(0).contains("changed places"));
    swap(&cluster, "d1", "d3");
    swap(&cluster, "d2", "d3");

    cluster.start(&["d{1...4}"]);
    check(&cluster, 100_000);
    cluster.client(0).put("/photos/new", b"every drive is needed for this");
    let log = stop(&mut cluster);
    let moves = ": d1 has the drive of d3; d2 has the drive of d1; d3 has the drive of d2\n";
    assert!(log.contains(moves) && log.matches("changed places").count() == 1, "{log}");
    assert!(!log.contains("stays offline"), "{log}");
}

#[test]
fn an_empty_path_is_formatted_only_for_a_drive_that_is_gone() {
    let mut cluster = new_node(&[("BASALT_ERASURE_SET_DRIVE_COUNT", "4")]);
    cluster.start(&["d{1...8}"]);
    put(&cluster, 100_000);
    // The drive of d5 is gone, and that of d1 appears in its place.
    fs::rename(cluster.path("d5"), cluster.path("gone")).unwrap();
    fs::rename(cluster.path("d1"), cluster.path("d5")).unwrap();
    fs::create_dir(cluster.path("d1")).unwrap();
    cluster.await_line(0, &[&format!("its drive is at {} now", cluster.path("d5").display())]);
    cluster.stop(0);
    assert_eq!(fs::read_dir(cluster.path("d1")).unwrap().count(), 0);

    assert!(cluster.run(&["replace", "d1"], &[]).status.success());
    cluster.start(&["d{1...8}"]);
    cluster.await_line(0, &["drive healed"]);
    check(&cluster, 100_000);
    let log = stop(&mut cluster);
    assert!(log.contains("d1 takes the place of d5; d5 has the drive of d1"), "{log}");
    assert!(inspected(&cluster, "d1").1.contains("set 1, position 0"));
    assert!(inspected(&cluster, "d5").1.contains("set 0, position 0"));
}

#[test]
fn a_drive_continues_in_further_files_whatever_the_limit_is_later() {
    const BYTES: usize = 9 << 20;
    let mut cluster = new_node(&SMALL_FILES);
    cluster.start(&["d"]);
    put(&cluster, BYTES);
    check(&cluster, BYTES);
    cluster.stop(0);
    let files = data_files(&cluster.path("d"));
    assert!(files.len() > 2, "{files:?}");
    assert!(files.iter().all(|file| fs::metadata(file).unwrap().len() <= FILE_BYTES));
    let (is_sound, said) = inspected(&cluster, "d");
    assert!(is_sound && said.contains(&format!("data files   {}", files.len())), "{said}");
    assert!(said.contains("format       9"), "{said}");

    cluster.environment.remove(FILE_SIZE_MAX);
    cluster.start(&["d"]);
    check(&cluster, BYTES);
    cluster.client(0).put("/photos/more", &body(9, 8 * BYTES));
    assert!(cluster.client(0).get("/photos/more") == body(9, 8 * BYTES));
    assert!(!cluster.stop(0).contains("not Basalt data"));
    assert_eq!(data_files(&cluster.path("d")), files, "the last file grows");

    // A drive with an empty or missing first file is not treated as an empty directory.
    File::create(&files[0]).unwrap();
    let address = cluster.addresses[0].to_string();
    let start = ["server", "--allow-buffered", "--address", &address, "d"];
    assert!(cluster.refusal(&start, &ROOT).1.contains("no valid superblock"));
    fs::remove_file(&files[0]).unwrap();
    for command in [&start[..], &["replace", "d"]] {
        assert!(cluster.refusal(command, &ROOT).1.contains("a further data file of a drive"));
    }
    assert!(files[1..].iter().all(|file| file.exists()));
}

#[test]
fn a_missing_or_truncated_further_file_is_reported_and_healed() {
    // The shards exceed the first two files, even if they reuse all space of the small objects.
    const BYTES: usize = 20 << 20;
    let mut cluster = new_node(&SMALL_FILES);
    cluster.start(&["d{1...2}"]);
    // Small objects fill the journal, so a checkpoint places the index before the large shards.
    let (client, small) = (cluster.client(0), body(0, SMALL_SHARD_BYTES_MAX as usize));
    client.put("/small", &[]);
    (0..FILE_BYTES).step_by(small.len()).for_each(|_| client.put("/small/object", &small));
    put(&cluster, BYTES);
    cluster.stop(0);
    let harms: [fn(&Path); 2] = [
        |file| fs::remove_file(file).unwrap(),
        |file| File::options().write(true).open(file).unwrap().set_len(5000).unwrap(),
    ];
    for harm in harms {
        let files = data_files(&cluster.path("d1"));
        let written_mebibytes = |file: &&PathBuf| {
            let (file, mut bytes) = (File::open(file).unwrap(), [0; 64]);
            let places = (0..FILE_BYTES).step_by(1 << 20);
            places
                .filter(|at| file.read_exact_at(&mut bytes, *at).is_ok() && bytes != [0; 64])
                .count()
        };
        // The first files have the journal and the index.
        let fullest = files[2..].iter().max_by_key(written_mebibytes);
        harm(fullest.filter(|file| written_mebibytes(file) > 1).expect("a file with shards"));
        let (is_sound, said) = inspected(&cluster, "d1");
        assert!(!is_sound && said.contains("truncated or missing"), "{said}");

        // Only a stopped drive can be inspected, so the server gets more time with each start.
        let mut seconds = 1..20;
        while !inspected(&cluster, "d1").0 {
            let time = Duration::from_secs(seconds.next().expect("it is healed"));
            cluster.start(&["d{1...2}"]);
            cluster.await_line(0, &["truncated drive was checked"]);
            check(&cluster, BYTES);
            std::thread::sleep(time);
            cluster.stop(0);
        }
        assert_eq!(data_files(&cluster.path("d1"))[..files.len()], files);
    }
}

#[test]
fn a_file_that_is_truncated_while_the_server_runs_is_noticed() {
    let mut cluster = new_node(&[]);
    cluster.start(&["d{1...4}"]);
    put(&cluster, 300_000);
    let file = File::options().write(true).open(cluster.path("d1/basalt.data")).unwrap();
    file.set_len(2 << 20).unwrap();
    cluster.await_line(0, &["its data file was truncated"]);
    check(&cluster, 300_000);
    cluster.stop(0);
}

#[test]
#[ignore = "slow"]
fn a_drive_with_zeroed_first_blocks_is_restored_or_refused_and_never_formatted() {
    const BYTES: usize = 300_000;
    for drives in ["d1", "d{1...4}"] {
        let mut cluster = new_node(&[]);
        let files =
            Vec::from_iter((1..=4).map(|number| cluster.path(&format!("d{number}/basalt.data"))));
        let zero = |mebibytes: usize| {
            for file in files.iter().filter_map(|file| File::options().write(true).open(file).ok())
            {
                file.write_all_at(&vec![0; mebibytes << 20], 0).unwrap();
            }
        };
        cluster.start(&[drives]);
        put(&cluster, BYTES);
        cluster.kill(0);
        zero(1);
        cluster.start(&[drives]);
        check(&cluster, BYTES);
        assert!(cluster.stop(0).contains("superblock was restored from the far copy"));

        // The second time, only the file's length shows that it was a drive.
        for mebibytes in [25, 40] {
            zero(mebibytes);
            let modified = || fs::metadata(&files[0]).unwrap().modified().unwrap();
            let (before, address) = (modified(), cluster.addresses[0].to_string());
            let said = cluster.refusal(&["server", "--address", &address, drives], &ROOT).1;
            assert!(
                said.contains("no valid superblock") && said.contains("basalt export"),
                "{said}"
            );
            assert_eq!(modified(), before);
        }
    }
}

#[test]
fn an_invalid_or_too_small_file_size_limit_is_refused() {
    let cluster = new_node(&[]);
    for value in ["large", "1MiB"] {
        let variables = [ROOT[0], ROOT[1], (FILE_SIZE_MAX, value)];
        let (_, said) = cluster.refused_start(&["d"], &variables);
        assert!(said.contains("16MiB or more") && !cluster.path("d").exists(), "{said}");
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

#[test]
#[ignore = "slow"]
fn four_drives_take_at_most_128_mib_when_new_and_after_everything_is_deleted() {
    let mut cluster = new_node(&[]).polling(Duration::from_millis(500), 600);
    let is_small = |cluster: &Cluster| {
        let file = |drive| fs::metadata(cluster.path(&format!("d{drive}/basalt.data"))).unwrap();
        (1..=4).map(|drive| file(drive).blocks() * 512).sum::<u64>() <= 128 << 20
    };
    cluster.start(&["d{1...4}"]);
    cluster.wait_until("the new drives are small", || is_small(&cluster));
    put(&cluster, 24 << 20);
    cluster.client(0).put("/photos/kept", &body(9, 300_000));
    assert!(!is_small(&cluster));
    for id in 0..OBJECTS {
        assert_eq!(cluster.client(0).ask("DELETE", &format!("/photos/{id}"), &[], b"").status, 204);
    }
    cluster.wait_until("the space has gone back", || is_small(&cluster));
    cluster.kill(0);
    cluster.start(&["d{1...4}"]);
    assert!(cluster.client(0).get("/photos/kept") == body(9, 300_000));
    cluster.stop(0);
    assert!(inspected(&cluster, "d1").0);
}
