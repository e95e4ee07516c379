//! `basalt restore`: what it reads, what it replaces, and what it refuses.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]
#![expect(clippy::unwrap_used, reason = "a failed step of a helper fails its test")]

#[path = "restore/faults.rs"]
mod faults;
#[path = "restore/manual.rs"]
mod manual;

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, chown};
use std::process::Command;

use basalt_harness::{Cluster, ROOT, server_program, text};

const OBJECTS: usize = 12;
const FOUR: &str = "d{1...4}";

fn body(number: usize) -> Vec<u8> {
    match number % 4 {
        // Its blocks become holes.
        3 => vec![0; 1_000_000],
        kind => format!("object {number}, ").repeat([10, 2_000, 300_000][kind]).into_bytes(),
    }
}

/// A running server with objects, whose backups are `monday` and `monday.tar`.
fn backed_up(drives: &str) -> Cluster {
    let cluster = Cluster::new_in(env!("CARGO_TARGET_TMPDIR"), server_program!(), 1);
    let mut cluster = cluster.with(&[("BASALT_BROWSER", "off"), ("BASALT_CORES", "1")]);
    cluster.start(&[drives]);
    let client = cluster.client(0);
    client.put("/lake", b"");
    (0..OBJECTS).for_each(|number| client.put(&format!("/lake/{number}"), &body(number)));
    succeed(&cluster, "basalt backup $URL --to monday; basalt backup $URL --to - > monday.tar");
    client.put("/lake/later", b"later");
    cluster
}

/// Returns the exit code and the output of a script.
fn shell(cluster: &Cluster, script: &str) -> (Option<i32>, String) {
    let mut command = Command::new("bash");
    command.args(["-ec", &format!("exec 2>&1; basalt() {{ \"$BASALT\" \"$@\"; }}; {script}")]);
    command.envs(ROOT).env("BASALT", server_program!()).env("URL", cluster.url(0));
    command.env_remove("AWS_ACCESS_KEY_ID").env_remove("AWS_SECRET_ACCESS_KEY");
    let output = command.current_dir(cluster.path("")).output().unwrap();
    (output.status.code(), text(&output.stdout))
}

#[track_caller]
fn succeed(cluster: &Cluster, script: &str) -> String {
    let (code, said) = shell(cluster, script);
    assert_eq!(code, Some(0), "{script}: {said}");
    said
}

#[track_caller]
fn refuse(cluster: &Cluster, script: &str, code: i32, cause: &str) {
    let (exit, said) = shell(cluster, script);
    assert!(exit == Some(code) && said.contains(cause), "{script}: {exit:?}: {said}");
}

/// Changes whenever a file below these paths is made, replaced, written or removed.
fn fingerprint(cluster: &Cluster, paths: &str) -> String {
    succeed(cluster, &format!("find {paths} ! -type d -printf '%p %i %s %T@\\n' | sort"))
}

fn names(cluster: &Cluster, directory: &str) -> String {
    let listed =
        succeed(cluster, &format!("cd {directory}; find * .[a-z]* 2>/dev/null | LC_ALL=C sort"));
    Vec::from_iter(listed.lines()).join(" ")
}

/// Removes what release 0.4.0 did not write.
fn strip_records(cluster: &Cluster, backup: &str) {
    succeed(cluster, &format!("sed -i 3d {backup}/drive*/basalt.backup"));
}

/// A server on these drives is healthy, and has the objects of the backup and no others.
#[track_caller]
fn check_restored(cluster: &mut Cluster, drives: &str) {
    cluster.start(&[drives]);
    let client = cluster.client(0);
    for number in 0..OBJECTS {
        assert!(client.get(&format!("/lake/{number}")) == body(number), "object {number}");
    }
    assert_eq!(client.ask("GET", "/lake/later", &[], b"").status, 404);
    cluster.wait_until("the state healthy", || {
        let health = client.ask("GET", "/minio/health/cluster", &[], b"");
        health.header("x-basalt-state") == Some("healthy")
    });
    client.put("/lake/later", &body(2));
    let log = cluster.stop(0);
    assert!(!log.contains("ERROR"), "{log}");
}

fn skip(reason: &str) {
    // This bypasses the capture of a passing test's output.
    _ = writeln!(io::stdout(), "SKIPPED: it needs {reason}");
}

#[test]
#[ignore = "slow"]
fn a_directory_an_archive_and_a_pipe_are_restored_sparsely() {
    for (drives, target) in [("d", "new/r"), (FOUR, "new/r{1...4}")] {
        let mut cluster = backed_up(drives);
        cluster.stop(0);
        let allocated = |cluster: &Cluster, path: &str| {
            let said = succeed(cluster, &format!("du -sk {path} | cut -f1"));
            said.trim().parse::<u64>().unwrap()
        };
        for (restore, is_started) in [
            ("basalt restore monday", true),
            ("basalt restore monday.tar", false),
            ("cat monday.tar | basalt restore -", true),
            ("basalt restore <(cat monday.tar)", false),
            ("tar -cS monday | basalt restore -", false),
            ("tar -cS --format=posix -C monday . | basalt restore -", false),
            ("tar -cS --hole-detection=raw monday | basalt restore -", false),
            ("tar -c monday | basalt restore -", false),
        ] {
            let said = succeed(&cluster, &format!("set -o pipefail; {restore} '{target}'"));
            assert!(said.contains("basalt admin activate ALIAS"), "{said}");
            assert!(allocated(&cluster, "new") <= allocated(&cluster, "monday"), "{restore}");
            let first = target.replace("{1...4}", "1");
            assert_eq!(names(&cluster, &first), "basalt.backup basalt.data");
            if is_started {
                check_restored(&mut cluster, target);
            }
            fs::remove_dir_all(cluster.path("new")).unwrap();
        }
    }
}

#[test]
fn replacing_needs_consent_and_removes_only_the_files_of_basalt() {
    let mut cluster = backed_up(FOUR);
    let restore = "basalt restore monday d{1...4}";
    let confirmed = format!("{restore} --confirm data-loss");
    refuse(&cluster, &confirmed, 1, "drive d1 is in use");
    cluster.stop(0);
    succeed(
        &cluster,
        "mkdir d1/basalt.previous d2/basalt.previous; cd d1
         touch basalt.{reshape,reshape.new,replace,copy,data.from-block-9999999,restore.basalt.data}
         touch basalt.data.old notes .basalt-root basalt.previous/{basalt.data,mine}
         touch ../d2/basalt.previous/basalt.data",
    );
    let before = fingerprint(&cluster, "d?");
    refuse(&cluster, restore, 2, "--confirm data-loss");
    assert_eq!(fingerprint(&cluster, "d?"), before);
    succeed(&cluster, &confirmed);
    assert_eq!(
        names(&cluster, "d1"),
        ".basalt-root basalt.backup basalt.data basalt.data.old basalt.previous basalt.previous/mine notes"
    );
    assert_eq!(names(&cluster, "d2"), "basalt.backup basalt.data");
    check_restored(&mut cluster, FOUR);
}

#[test]
fn unsuitable_drives_are_refused_and_nothing_is_made() {
    let mut cluster = backed_up("d{1...2}");
    cluster.stop(0);
    succeed(&cluster, "ln -s monday link; mkdir -p mine odd/basalt.data; touch mine/notes");
    let before = (fingerprint(&cluster, "."), names(&cluster, "."));
    for (arguments, code, cause) in [
        ("monday new/r{1...3}", 2, "the backup has 2, and the command names 3"),
        ("- new/r{1...3} < <(cat monday.tar)", 2, "the backup has 2, and the command names 3"),
        ("- new/r < <(tar -cS monday)", 2, "the backup has 2, and the command names 1"),
        ("monday monday/drive{1...2} --confirm data-loss", 2, "lies inside it"),
        ("monday new link/new --confirm data-loss", 2, "lies inside it"),
        ("monday new/r new/../new/r", 2, "are the same directory"),
        ("monday new /dev/basalt-test-no-such-disk", 2, "it is a block device"),
        ("monday new mine", 2, "it holds mine/notes"),
        ("monday new odd --confirm data-loss", 1, "is no file"),
        ("monday/drive1 new", 2, "it is the directory of one drive"),
        ("mine new", 1, "it has no drive1"),
        ("tuesday new", 1, "No such file"),
    ] {
        refuse(&cluster, &format!("basalt restore {arguments}"), code, cause);
        assert_eq!((fingerprint(&cluster, "."), names(&cluster, ".")), before, "{arguments}");
    }
}

#[test]
#[ignore = "slow"]
fn a_drive_that_the_backup_left_out_is_emptied_and_healed() {
    let mut cluster = backed_up(FOUR);
    cluster.client(0).call("DELETE", "/lake/later", b"");
    cluster.stop(0);
    fs::rename(cluster.path("d2"), cluster.path("away")).unwrap();
    cluster.start(&[FOUR]);
    refuse(&cluster, "basalt backup $URL --to tuesday", 1, "is left out");
    cluster.stop(0);
    fs::rename(cluster.path("away"), cluster.path("d2")).unwrap();
    for restore in ["basalt restore --confirm data-loss", "rm -r d?; basalt restore"] {
        let said = succeed(&cluster, &format!("{restore} tuesday d{{1...4}}"));
        assert!(said.contains("d2 is left empty"), "{said}");
        assert_eq!(names(&cluster, "d2"), "basalt.replace");
        check_restored(&mut cluster, FOUR);
        strip_records(&cluster, "tuesday");
    }
}

#[test]
#[ignore = "slow"]
fn a_backup_of_0_4_0_that_lacks_a_drive_fails_to_verify_and_replaces_no_drive() {
    let mut cluster = backed_up(FOUR);
    cluster.stop(0);
    strip_records(&cluster, "monday");
    succeed(&cluster, "rm -r monday/drive[34]");
    let before = fingerprint(&cluster, "d?");
    for backup in ["monday", "- < <(tar -cS monday)"] {
        for rest in ["--verify", "d{1...4} --confirm data-loss", "n{1...3} d4 --confirm data-loss"]
        {
            refuse(&cluster, &format!("basalt restore {backup} {rest}"), 1, "records neither");
            assert_eq!(fingerprint(&cluster, "d?"), before, "{backup} {rest}");
        }
    }
    let said = succeed(&cluster, "basalt restore monday r{1...4}");
    assert!(said.contains("records neither") && !said.contains("which parity"), "{said}");
}

#[test]
#[ignore = "slow"]
fn a_backup_whose_check_failed_fails_to_verify() {
    let cluster = backed_up(FOUR);
    let failed = r#"s/"check_failed":false/"check_failed":true/"#;
    succeed(&cluster, &format!("sed -i '{failed}' monday/drive*/basalt.backup"));
    refuse(&cluster, "basalt restore --verify monday", 1, "not all checked");
}

#[test]
#[ignore = "slow"]
fn a_backup_of_0_4_0_is_restored_and_says_what_was_not_checked() {
    let mut cluster = backed_up(FOUR);
    cluster.stop(0);
    strip_records(&cluster, "monday");
    for command in ["--verify monday", "- d{1...4} --confirm data-loss < <(tar -cS monday)"] {
        let said = succeed(&cluster, &format!("basalt restore --quiet {command}"));
        assert!(said.contains("records no checksums"), "{said}");
    }
    check_restored(&mut cluster, FOUR);
    let cut = "truncate -s -4096 monday/drive3/basalt.data; basalt restore --verify monday";
    refuse(&cluster, cut, 1, "the data files of drive3 have");
}

#[test]
#[ignore = "slow"]
fn root_gives_new_files_to_the_owner_of_their_directory() {
    if !rustix::process::geteuid().is_root() {
        return skip("root");
    }
    let mut cluster = backed_up("d{1...2}");
    cluster.stop(0);
    fs::create_dir(cluster.path("new")).unwrap();
    chown(cluster.path("new"), Some(1234), Some(4321)).unwrap();
    succeed(&cluster, "basalt restore monday new/r{1...2}");
    for path in ["new/r1", "new/r1/basalt.data", "new/r2/basalt.backup"] {
        let found = fs::metadata(cluster.path(path)).unwrap();
        assert_eq!((found.uid(), found.gid()), (1234, 4321), "{path}");
    }
}
