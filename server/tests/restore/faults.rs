//! Damaged backups, small drives and interruptions: no restore destroys what it cannot replace.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use basalt_engine::abort_guard::AbortGuard;
use basalt_harness::ROOT;

use super::{FOUR, backed_up, check_restored, fingerprint, names, refuse, shell, skip, succeed};

fn flip_a_bit(path: &std::path::Path) {
    let at = fs::read(path).unwrap().windows(9).rposition(|it| it == b"object 2,").unwrap();
    File::options().write(true).open(path).unwrap().write_all_at(b"n", at as u64).unwrap();
}

#[test]
fn a_damaged_or_incomplete_backup_fails_to_verify_and_replaces_nothing() {
    let mut cluster = backed_up("d{1...2}");
    succeed(&cluster, "basalt backup $URL --to tuesday");
    cluster.stop(0);
    let before = fingerprint(&cluster, ".");
    succeed(&cluster, "basalt restore --verify monday; basalt restore --verify - < monday.tar");
    assert_eq!(fingerprint(&cluster, "."), before);

    succeed(
        &cluster,
        "for it in flipped short lacking mixed started renamed; do cp -r monday $it; done
         cp monday.tar flipped.tar; gzip < monday.tar > packed.tar
         truncate -s -4096 short/drive2/basalt.data; rm -r lacking/drive2
         cp tuesday/drive2/* mixed/drive2; rm started/drive2/basalt.backup
         mv renamed/drive2/basalt.{backup,copy}; tar -cSf two.tar monday tuesday
         head -c -2048 monday.tar > unfinished.tar; head -c 2000000 monday.tar > cut.tar",
    );
    flip_a_bit(&cluster.path("flipped/drive2/basalt.data"));
    flip_a_bit(&cluster.path("flipped.tar"));
    let before = fingerprint(&cluster, "d1 d2");
    for (backup, cause) in [
        ("flipped", "drive2/basalt.data does not match its checksum"),
        ("flipped.tar", "does not match its checksum"),
        ("- < <(cat flipped.tar)", "does not match its checksum"),
        ("short", "bytes instead of"),
        ("lacking", "drive2 is missing"),
        ("mixed", "drive2 is from backup"),
        ("started", "a server has started on it"),
        ("renamed", "a server has started on it"),
        ("packed.tar", "if it is compressed"),
        ("two.tar", "several backups"),
        ("unfinished.tar", "is incomplete"),
        ("cut.tar", "it ends too early"),
        ("- < <(cat cut.tar)", "it ends too early"),
        ("- < /dev/null", "it has no drive1"),
    ] {
        refuse(&cluster, &format!("basalt restore {backup} --verify"), 1, cause);
        refuse(&cluster, &format!("basalt restore {backup} d1 d2 --confirm data-loss"), 1, cause);
        assert_eq!(fingerprint(&cluster, "d1 d2"), before, "{backup}");
    }
}

#[test]
#[ignore = "slow"]
fn a_backup_that_fits_only_in_place_is_verified_first_and_never_taken_from_a_pipe() {
    let mut cluster = backed_up("d");
    cluster.stop(0);
    if shell(&cluster, "mkdir small; mount -t tmpfs -o size=14m none small").0 != Some(0) {
        return skip("root, to mount a tmpfs");
    }
    let _mount = AbortGuard::new(|| drop(shell(&cluster, "umount --lazy small")));
    // The comparisons below need the directory and the archive to be of one moment.
    succeed(&cluster, "rm -r monday/*; tar -xf monday.tar -C monday");
    succeed(&cluster, "basalt restore monday small; cp -r monday flipped");
    flip_a_bit(&cluster.path("flipped/drive1/basalt.data"));
    let restore = |backup: &str| format!("basalt restore {backup} small --confirm data-loss");
    let before = fingerprint(&cluster, "small");
    for (backup, cause) in [
        ("- < <(cat monday.tar)", "save the archive to a file"),
        ("- < <(tar -cS monday)", "save the archive to a file"),
        ("- < <(tar -c monday)", "restore from a file or directory"),
        ("flipped", "does not match its checksum"),
    ] {
        refuse(&cluster, &restore(backup), 1, cause);
        assert_eq!(fingerprint(&cluster, "small"), before, "{backup}");
    }
    let compare = "cmp small/basalt.data monday/drive1/basalt.data";
    succeed(&cluster, &format!("{}; {}; {compare}", restore("monday.tar"), restore("monday")));

    // What an interrupted restore has left does not keep its repetition from fitting.
    let marker = "A restore to this drive has not finished. Repeat `basalt restore`.\n\n";
    fs::write(cluster.path("small/basalt.backup"), marker).unwrap();
    succeed(&cluster, &format!("cat monday.tar | basalt restore - small; {compare}"));

    // The old drive is large enough, but the file system has no room for the marker.
    succeed(&cluster, "head -c 1M /dev/zero >> small/basalt.data; ! cat /dev/zero > small/mine");
    let before = fingerprint(&cluster, "small");
    refuse(&cluster, &restore("monday"), 1, "free 256");
    assert_eq!(fingerprint(&cluster, "small"), before);
    succeed(&cluster, &format!("truncate -s -256K small/mine; {}; {compare}", restore("monday")));
    succeed(&cluster, "rm small/mine");

    succeed(&cluster, "truncate -s 2M small/basalt.data; head -c 8M /dev/zero > small/mine");
    let before = fingerprint(&cluster, "small");
    refuse(&cluster, &restore("monday"), 1, "the backup does not fit onto small");
    refuse(&cluster, &restore("monday"), 1, " MiB, or name larger drives");
    assert_eq!(fingerprint(&cluster, "small"), before);
}

/// strace kills the command at each call that changes a directory.
#[test]
#[ignore = "slow"]
fn a_killed_restore_leaves_the_old_drives_or_none_that_start_and_is_repeated() {
    let mut cluster = backed_up(FOUR);
    cluster.stop(0);
    if shell(&cluster, "strace -o /dev/null true").0 != Some(0) {
        return skip("strace");
    }
    let mut refusals = 0;
    for (before, flag) in [("cp -al d$n r$n", "--confirm data-loss"), ("mkdir r$n", "")] {
        let restore = format!("\"$BASALT\" restore monday.tar r{{1...4}} {flag}");
        for calls in ["?rename,?renameat,?renameat2", "?unlink,unlinkat", "linkat"] {
            for number in 1.. {
                succeed(&cluster, &format!("rm -rf r?; for n in 1 2 3 4; do {before}; done"));
                let drives = || fingerprint(&cluster, "r? ! -name 'basalt.restore.*'");
                let old = drives();
                let kill =
                    format!("strace -o /dev/null -e 'inject={calls}:signal=KILL:when={number}'");
                if shell(&cluster, &format!("{kill} {restore}")).0 == Some(0) {
                    break;
                }
                if drives() != old {
                    let said = cluster.refused_start(&["r{1...4}"], &ROOT).1;
                    assert!(said.contains("an unfinished restore"), "{calls} {number}: {said}");
                    refusals += 1;
                }
                succeed(&cluster, &restore);
                assert_eq!(names(&cluster, "r3"), "basalt.backup basalt.data");
            }
        }
    }
    assert!(refusals >= 30, "only {refusals} interruptions came after the first change");
    check_restored(&mut cluster, "r{1...4}");
}
