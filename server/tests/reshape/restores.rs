//! Drives that are restored to another stage of a reshape, and nodes that missed its end.

use std::process::Command;

use basalt_harness::{Cluster, text};

use super::{
    Kept, assert_says, await_phase, cluster, directories, holds_drive, reshape, restart_alone, urls,
};

/// Copies `files` from the directories `FROM/dN` to `TO/dN`.
fn copy_drives(cluster: &Cluster, (from, to): (&str, &str), files: &str, numbers: &[usize]) {
    for number in numbers {
        let target = format!("{to}/d{number}");
        shell(cluster, &format!("mkdir -p {target} && cp -a {from}/d{number}/{files} {target}/"));
    }
}

fn shell(cluster: &Cluster, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(cluster.path("")).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{script}: {}", text(&output.stderr));
    text(&output.stdout)
}

/// Stops the node, and restores drives from `backup` as the runbook does.
fn restore(cluster: &mut Cluster, numbers: &[usize]) {
    cluster.stop_all();
    numbers.iter().for_each(|it| drop(shell(cluster, &format!("rm -f n0/d{it}/basalt.data*"))));
    copy_drives(cluster, ("backup", "n0"), "basalt.data*", numbers);
}

/// Checks that a start is refused, and changes no file.
#[track_caller]
fn assert_refused(cluster: &Cluster, drives: &[String], parts: &[&str]) {
    let files = || shell(cluster, "find n0 -type f -printf '%p %s %T@\\n' | sort");
    let (before, arguments) = (files(), Vec::from_iter(drives.iter().map(String::as_str)));
    assert_says(&cluster.refused_start(&arguments, &basalt_harness::ROOT).1, parts);
    assert_eq!(files(), before);
}

/// Copies four drives to `backup`, and begins a reshape to five.
fn back_up_and_reshape() -> (Cluster, Vec<String>, Kept) {
    let mut cluster = cluster(1);
    let all = directories(&cluster, 1..=5);
    restart_alone(&mut cluster, &all[..4]);
    let kept = Kept::write(&cluster.client(0));
    cluster.stop(0);
    copy_drives(&cluster, ("n0", "backup"), "basalt.data*", &[1, 2, 3, 4]);
    restart_alone(&mut cluster, &all[..4]);
    reshape(&cluster, "start", &all).unwrap();
    restart_alone(&mut cluster, &all);
    cluster.await_line(0, &["rebalancing started"]);
    (cluster, all, kept)
}

const FROM_BEFORE: [&str; 3] = [
    "n0/d1/basalt.data is a drive of the layout before the reshape",
    "move basalt.reshape and basalt.previous out of",
    "move basalt.data* out of",
];

/// The remedy for running on the restored drives.
fn move_plan_away(cluster: &Cluster) {
    let each = "n0/d*/basalt.reshape n0/d*/basalt.previous";
    shell(cluster, &format!("for it in {each}; do [ ! -e $it ] || mv $it $(mktemp -dp .); done"));
}

#[test]
#[ignore = "slow"]
fn a_restore_over_a_complete_reshape_is_refused_until_either_remedy() {
    let (mut cluster, five, kept) = back_up_and_reshape();
    await_phase(&cluster, "complete");
    restore(&mut cluster, &[1]);
    assert_refused(&cluster, &five, &FROM_BEFORE);
    shell(&cluster, "mkdir away && mv n0/d1/basalt.data* away/");
    // With the outdated command line, the copies of the plan stay.
    restart_alone(&mut cluster, &five[..4]);
    kept.check(&cluster.client(0));

    restore(&mut cluster, &[1, 2, 3, 4]);
    assert_refused(&cluster, &five[..4], &FROM_BEFORE);
    assert_refused(&cluster, &five, &FROM_BEFORE);
    move_plan_away(&cluster);
    restart_alone(&mut cluster, &five[..4]);
    kept.check(&cluster.client(0));
}

#[test]
#[ignore = "slow"]
fn a_restore_to_a_planned_reshape_is_not_replaced_by_the_later_drives() {
    let mut cluster = cluster(1);
    let all = directories(&cluster, 1..=3);
    restart_alone(&mut cluster, &all[..1]);
    let kept = Kept::write(&cluster.client(0));
    reshape(&cluster, "start", &all).unwrap();
    assert!(
        cluster
            .run(&["backup", &cluster.url(0), "--to", "monday"], &basalt_harness::ROOT)
            .status
            .success()
    );
    cluster.stop(0);
    copy_drives(&cluster, ("n0", "planned"), ".", &[1]);
    restart_alone(&mut cluster, &all);
    await_phase(&cluster, "complete");
    cluster.stop(0);

    let restored = cluster.run(&["restore", "monday", &all[0], "--confirm", "data-loss"], &[]);
    assert!(restored.status.success(), "{}", text(&restored.stderr));
    restart_alone(&mut cluster, &all[..1]);
    await_phase(&cluster, "cancelled");
    restart_alone(&mut cluster, &all[..1]);
    kept.check(&cluster.client(0));

    // A copy of the files has the plan, and nothing marks it.
    cluster.stop(0);
    shell(&cluster, "rm -r n0/d1/*");
    copy_drives(&cluster, ("planned", "n0"), ".", &[1]);
    assert_refused(
        &cluster,
        &all[..1],
        &["the reshape has since used", "n0/d2, ", "move basalt.data*"],
    );
    shell(&cluster, "rm n0/d[23]/basalt.*");
    restart_alone(&mut cluster, &all[..1]);
    kept.check(&cluster.client(0));
}

#[test]
#[ignore = "slow"]
fn a_restore_over_a_running_or_cancelled_reshape_is_refused_until_the_remedy() {
    for is_cancelled in [false, true] {
        let (mut cluster, five, kept) = back_up_and_reshape();
        if is_cancelled {
            reshape(&cluster, "cancel", &[]).unwrap();
            await_phase(&cluster, "reverted");
        }
        restore(&mut cluster, &[1, 2, 3, 4]);
        assert_refused(&cluster, &five[..4], &FROM_BEFORE);
        if !is_cancelled {
            // The directories were emptied first, and only the new drive has the plan.
            shell(&cluster, "rm -r n0/d[1-4]/basalt.previous n0/d[1-4]/basalt.reshape");
            assert_refused(&cluster, &five, &FROM_BEFORE);
        }
        move_plan_away(&cluster);
        restart_alone(&mut cluster, &five[..4]);
        kept.check(&cluster.client(0));
    }
}

#[test]
#[ignore = "slow"]
fn a_restore_from_the_middle_of_a_reshape_outlasts_a_later_plan() {
    let (mut cluster, five, kept) = back_up_and_reshape();
    cluster.stop(0);
    copy_drives(&cluster, ("n0", "middle"), ".", &[1, 2, 3, 4]);
    restart_alone(&mut cluster, &five);
    await_phase(&cluster, "complete");
    cluster.stop(0);
    shell(&cluster, "rm -r n0/d[1-4]/*");
    copy_drives(&cluster, ("middle", "n0"), ".", &[1, 2, 3, 4]);
    let parts = ["n0/d1/basalt.previous/basalt.data may hold objects", "Move all files out of"];
    assert_refused(&cluster, &five, &parts);
    shell(&cluster, "mkdir away && mv n0/d5/* away/");
    assert!(cluster.run(&["replace", &five[4]], &[]).status.success());
    restart_alone(&mut cluster, &five);
    kept.check(&cluster.client(0));
    await_phase(&cluster, "complete");
    kept.check(&cluster.client(0));
}

#[test]
#[ignore = "slow"]
fn a_node_that_missed_the_end_deletes_only_the_drives_that_took_part() {
    let (mut cluster, five, kept) = back_up_and_reshape();
    cluster.stop(0);
    copy_drives(&cluster, ("n0", "middle"), "basalt.previous", &[1, 2, 3]);
    restart_alone(&mut cluster, &five);
    await_phase(&cluster, "complete");
    cluster.stop(0);
    copy_drives(&cluster, ("middle", "n0"), "basalt.previous", &[1, 2, 3]);
    shell(&cluster, "cp -a backup/d4 n0/d4/basalt.previous");
    shell(&cluster, "ln n0/d1/basalt.previous/basalt.data linked");
    restart_alone(&mut cluster, &five);
    cluster.await_line(0, &["keeps this unused drive", "n0/d4/basalt.previous", "from before"]);
    let is_gone = |number| !cluster.path(&format!("n0/d{number}/basalt.previous")).exists();
    cluster.wait_until("the deletion", || (1..=3).all(is_gone));
    shell(&cluster, "cmp backup/d4/basalt.data n0/d4/basalt.previous/basalt.data");
    shell(&cluster, "cmp middle/d1/basalt.previous/basalt.data linked");
    kept.check(&cluster.client(0));
}

#[test]
#[ignore = "slow"]
fn a_node_that_missed_the_end_of_a_cancellation_deletes_the_new_drives() {
    let (mut cluster, five, kept) = back_up_and_reshape();
    cluster.stop(0);
    copy_drives(&cluster, ("n0", "backup"), "basalt.data*", &[1, 2, 3, 4, 5]);
    restart_alone(&mut cluster, &five);
    reshape(&cluster, "cancel", &[]).unwrap();
    await_phase(&cluster, "reverted");
    restore(&mut cluster, &[1, 2, 3, 4, 5]);
    restart_alone(&mut cluster, &five[..4]);
    cluster.await_line(0, &["has deleted this node's drives"]);
    assert!(!holds_drive(&cluster, "n0/d5") && !cluster.path("n0/d1/basalt.previous").exists());
    kept.check(&cluster.client(0));
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_restored_to_the_middle_of_a_reshape_catches_up_with_its_peers() {
    let mut cluster = cluster(4);
    cluster.drives = urls(&cluster, 0..4, 1);
    cluster.start_nodes(&[0, 1, 2, 3], &[]);
    let (kept, wider) = (Kept::write(&cluster.client(0)), urls(&cluster, 0..4, 2));
    reshape(&cluster, "start", &wider).unwrap();
    cluster.stop_all();
    cluster.drives = wider;
    cluster.start_nodes(&[0, 1, 2, 3], &[]);
    cluster.wait_until("the move", || cluster.logs().contains("rebalancing started"));
    cluster.stop(3);
    shell(&cluster, "cp -a n3 middle");
    cluster.start_nodes(&[3], &[]);
    await_phase(&cluster, "complete");
    cluster.stop(3);
    shell(&cluster, "rm -r n3 && mv middle n3");
    assert!(holds_drive(&cluster, "n3/d1/basalt.previous"));
    cluster.start_nodes(&[3], &[]);
    cluster.wait_until("the deletion", || !cluster.path("n3/d1/basalt.previous").exists());
    kept.check(&cluster.client(3));
}
