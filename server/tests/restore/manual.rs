//! Servers on drives that were restored by hand, with `rm` and `cp`.

use basalt_harness::{Cluster, ROOT};

use super::{FOUR, backed_up, check_restored, strip_records, succeed};

fn copy(cluster: &Cluster, backup: &str, numbers: &str, prefix: &str) {
    let script = format!(
        "for n in {numbers}; do rm -f {prefix}$n/basalt.data*; cp --sparse=always {backup}/drive$n/* {prefix}$n/; done"
    );
    succeed(cluster, &script);
}

#[track_caller]
fn refuse_start(cluster: &mut Cluster, drives: &str, cause: &str) {
    cluster.begin(0, &[drives]);
    cluster.await_line(0, &["is not completely restored"]);
    let (code, said) = cluster.await_exit(0);
    assert!(code == Some(1) && said.contains(cause), "{said}");
}

#[test]
#[ignore = "slow"]
fn no_server_starts_on_a_restore_that_stopped_between_drives_or_mixes_backups() {
    let mut cluster = backed_up(FOUR);
    succeed(&cluster, "basalt backup $URL --to tuesday; mkdir r{1..4}");
    cluster.stop(0);
    copy(&cluster, "monday", "1 2 3", "r");
    refuse_start(&mut cluster, "r{1...4}", "it is empty, but backup");
    copy(&cluster, "tuesday", "4", "r");
    refuse_start(&mut cluster, "r{1...4}", "it is from backup");
    for _ in 0..2 {
        succeed(&cluster, "rm -f d?/basalt.copy");
        copy(&cluster, "monday", "1 2", "d");
        refuse_start(&mut cluster, FOUR, "this drive was not restored");
        copy(&cluster, "monday", "3 4", "d");
        check_restored(&mut cluster, FOUR);
        strip_records(&cluster, "monday");
    }
}

#[test]
#[ignore = "slow"]
fn a_drive_beyond_those_of_the_backup_is_named_with_the_command_line_to_use() {
    let mut cluster = backed_up(FOUR);
    cluster.stop(0);
    succeed(&cluster, "mkdir d5; cp d4/basalt.data d5");
    succeed(&cluster, "basalt restore monday d{1...4} --confirm data-loss");
    let said = cluster.refused_start(&["d{1...5}"], &ROOT).1;
    for part in ["d5 is not part of the restored backup", "has 4 drives", "drive{1...4}"] {
        assert!(said.contains(part) && !said.contains("delete that file"), "{said}");
    }
    check_restored(&mut cluster, FOUR);
}

#[test]
#[ignore = "slow"]
fn no_server_starts_on_a_partial_copy_of_a_backup() {
    for (drives, numbers, last) in [("d1", "1", "d1"), (FOUR, "1 2 3 4", "d4")] {
        let mut cluster = backed_up(drives);
        cluster.stop(0);
        let cut =
            format!("size=$(stat -c %s {last}/basalt.data); truncate -s -4096 {last}/basalt.data");
        copy(&cluster, "monday", numbers, "d");
        succeed(
            &cluster,
            &format!(
                "{cut}; truncate -s 2M {last}/basalt.data; truncate -s $size {last}/basalt.data"
            ),
        );
        refuse_start(&mut cluster, drives, "lacks the end of its data");
        for _ in 0..2 {
            copy(&cluster, "monday", numbers, "d");
            succeed(&cluster, &cut);
            refuse_start(&mut cluster, drives, "it holds a partial copy of a backup");
            strip_records(&cluster, "monday");
        }
        let said = cluster.refusal(&["inspect", last], &ROOT).1;
        assert!(said.contains("partial copy"), "{said}");
    }
}

#[test]
#[ignore = "slow"]
fn a_lone_drive_that_was_copied_in_part_without_a_marker_is_never_healthy() {
    let mut cluster = backed_up("d");
    cluster.stop(0);
    // The index stays: the copy ends within the last object.
    let path = cluster.path("monday/drive1/basalt.data");
    let end =
        std::fs::read(&path).unwrap().windows(10).rposition(|it| it == b"object 10,").unwrap();
    succeed(
        &cluster,
        &format!(
            "cd monday/drive1; rm basalt.backup; truncate -s {} basalt.data",
            end / 4096 * 4096
        ),
    );
    cluster.start(&["monday/drive1"]);
    let ask = || cluster.client(0).exchange("GET", "/minio/health/cluster", &[], b"");
    assert_eq!(ask().status, 503);
    cluster.await_line(0, &["truncated drive was checked"]);
    assert_eq!((ask().status, ask().header("x-basalt-torn-drives")), (503, Some("1")));
}
