//! What `mirror` and `diff` take for different, and what `--remove` takes for absent.

use crate::shell::Shell;

#[test]
fn content_of_equal_size_is_copied_whatever_its_time() {
    let shell = Shell::with_server();
    shell.ok(r#"
        mkdir v1 v2; basalt mb s/live s/old
        for release in v1 v2; do for size in 9 100000 17000000; do
            head -c $size /dev/urandom > $release/$size
        done; done
        touch -d @86400 v1/*; basalt mirror v1 s/old; basalt mirror v2 s/live; basalt mirror s/live out
        cp -r --preserve=timestamps v1 site
        [ "$(basalt diff site s/live | grep -c '^!')" = 3 ]
        basalt mirror --overwrite site s/live | grep 'Copied 3 files'
        basalt mirror --overwrite v2 s/live; basalt cat s/live/9 | cmp - v2/9
        basalt cp v2/* s/live
        basalt mirror s/old download; basalt mirror --overwrite download s/live | grep 'Copied 3 files'
        basalt cp v2/* s/live
        basalt mirror --overwrite s/old s/live | grep 'Copied 3 files'
        basalt mirror --overwrite s/old out; diff -r v1 out
        basalt mirror --overwrite v1 v2; diff -r v1 v2
        for source in site s/old out; do
            basalt mirror --overwrite $source s/live | grep 'Copied 0 files'
        done
    "#);
}

#[test]
fn keys_that_the_target_spells_differently_are_neither_removed_nor_merged() {
    let shell = Shell::with_server();
    let other = Shell::new(None).started(&["data"], &[("BASALT_COMPAT_ON_FIRST_START", "on")]);
    shell.ok(&format!("{}; basalt mb s/data t/backup", other.alias_command("t")));
    shell.cluster.client(0).put("/data//uploads/a", b"odd");
    for flags in ["", "", "--older-than 1d"] {
        shell.ok(&format!("basalt mirror --overwrite --remove {flags} s/data t/backup"));
        assert_eq!(shell.ok("basalt cat t/backup/uploads/a"), "odd");
    }
    shell.ok("basalt mirror s/data t/backup | grep 'Copied 0 files'");
    shell.cluster.client(0).put("/data//uploads/a", b"new");
    shell.ok("basalt mirror s/data t/backup 2>&1 | grep 'is not replaced'");
    assert_eq!(shell.ok("basalt cat t/backup/uploads/a"), "odd");
    shell.cluster.client(0).put("/data/uploads/a", b"plain");
    shell.cluster.client(0).put("/data//uploads/a", b"changed");
    shell.fails("basalt mirror --overwrite s/data t/backup", 1, "under one name");
    assert_eq!(shell.ok("basalt cat t/backup/uploads/a"), "plain");
}

#[test]
fn excluded_entries_fail_no_mirror_and_keep_their_copies() {
    let shell = Shell::with_server();
    shell.ok(r#"
        mkdir -p in/mount; touch in/a in/gone in/mount/b in/pipe; basalt mb s/bucket; basalt mirror in s/bucket
        rm -r in/gone in/mount in/pipe; mkfifo in/pipe
        ln -s /nonexistent in/mount; ln -s . in/loop; touch in/$'\xff'.tmp
        basalt mirror --remove --exclude mount --exclude 'loop/*' --exclude '*.tmp' in s/bucket
    "#);
    assert_eq!(shell.keys("s/bucket"), ["a", "mount/b", "pipe"]);
}

#[test]
fn called_as_mc_no_copy_enters_a_linked_directory() {
    let shell = Shell::with_server();
    shell.ok("
        mkdir public private; touch public/page private/key; basalt mb s/bucket
        ln -s ../private public/storage; ln -s page public/index
        mc mirror public s/bucket/m; mc cp -r public/ s/bucket/c");
    assert_eq!(shell.keys("s/bucket"), ["c/index", "c/page", "m/index", "m/page"]);
}

#[test]
fn a_whole_store_is_mirrored_with_the_locks_and_policies_of_its_buckets() {
    let (shell, other) = (Shell::with_server(), Shell::with_server());
    shell.ok(&format!(
        "{}; echo 1 > file
        basalt mb s/a-b s/aaa t/surplus; basalt mb --with-lock s/locked; basalt anonymous set download s/aaa
        for bucket in s/a-b s/aaa t/surplus; do basalt cp file $bucket; done
        basalt mirror --preserve s t; basalt rm s/a-b/file
        basalt mirror --preserve --overwrite --remove s t
        basalt anonymous get t/aaa | grep download",
        other.alias_command("t")
    ));
    assert_eq!(shell.keys("t"), ["aaa/file"]);
    assert!(!shell.ok("basalt ls t").contains("surplus"));
    other.cluster.client(0).get("/locked?object-lock=");
    shell.fails("mkdir in; basalt mirror --remove in t/", 2, "every other bucket");
}

#[test]
fn a_download_creates_empty_folders_and_removes_no_link_to_a_directory() {
    Shell::with_server().ok("
        basalt mb s/bucket/empty; mkdir -p out/old elsewhere; touch out/old/file; ln -s ../elsewhere out/link
        mc mirror --remove s/bucket out
        [ -d out/empty -a -L out/link -a -d out/old -a ! -e out/old/file ]");
}

/// Sets the alias `l` to a user of `s` who may do everything but `action` on `resources`.
pub(crate) fn limit(shell: &Shell, action: &str, resources: &[&str]) {
    let resources = Vec::from_iter(resources.iter().map(|it| format!("arn:aws:s3:::{it}")));
    let policy = serde_json::json!({ "Version": "2012-10-17", "Statement": [
        { "Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::one*" },
        { "Effect": "Deny", "Action": action, "Resource": resources },
    ] });
    shell.ok(&format!(
        "echo '{policy}' | basalt admin policy create s limited -
         basalt admin user add s limited password; basalt admin policy attach s limited --user limited
         basalt alias set l {} limited password",
        shell.cluster.url(0)
    ));
}

#[test]
fn the_copy_of_a_blocked_bucket_is_private_also_after_a_failed_run() {
    let (shell, old) = (Shell::with_server(), Shell::with_server());
    old.ok("basalt mb s/one; echo 1 | basalt pipe s/one/key; basalt anonymous set download s/one");
    let block = "<PublicAccessBlockConfiguration><BlockPublicPolicy>true</BlockPublicPolicy>\
        <RestrictPublicBuckets>true</RestrictPublicBuckets></PublicAccessBlockConfiguration>";
    old.cluster.client(0).put("/one?publicAccessBlock=", block.as_bytes());
    shell.ok(&old.alias_command("old"));
    for action in ["s3:PutBucketPublicAccessBlock", "s3:PutBucketPolicy"] {
        limit(&shell, action, &["one"]);
        shell.fails("basalt mirror --preserve old l", 1, "cannot copy the settings");
        assert_eq!(shell.keys("s"), [""; 0]);
    }
    shell.ok("basalt mirror --preserve old s; basalt anonymous get s/one | grep private");
    assert_eq!(shell.keys("s"), ["one/key"]);
    for setting in ["/one?policy=", "/one?publicAccessBlock="] {
        let [copy, model] = [&shell, &old].map(|it| it.cluster.client(0).get(setting));
        assert_eq!(copy, model);
    }
}

#[test]
fn the_copy_of_a_bucket_that_the_key_cannot_list_is_not_removed() {
    let (shell, other) = (Shell::with_server(), Shell::with_server());
    shell.ok(&format!(
        "{}; touch file; basalt mb s/one s/two t/backup; basalt cp file s/one; basalt cp file s/two",
        other.alias_command("t")
    ));
    limit(&shell, "s3:*", &["two"]);
    for target in ["./out", "t/backup"] {
        shell.ok(&format!("basalt mirror --remove s {target}"));
        shell.fails(&format!("basalt mirror --remove l {target}"), 1, "may have it");
        shell.ok(&format!(
            "basalt mirror --remove --exclude 'two/*' l {target}; basalt cat {target}/two/file"
        ));
    }
    shell.ok("basalt rb --force s/two; basalt mirror --remove s ./out; [ ! -e out/two ]");
}

#[test]
fn a_file_and_a_directory_take_the_place_of_each_other() {
    let shell = Shell::with_server();
    shell.ok("mkdir -p in/a/b; echo 1 > in/a/b/c; echo 2 > in/d; basalt mb s/bucket; basalt mirror in s/bucket");
    for command in ["basalt mirror s/bucket", "mc mirror s/bucket", "basalt mirror in"] {
        shell.ok("rm -rf out; mkdir -p out/d/{e,empty}; touch out/{a,d/e/f,stale}");
        shell.fails(&format!("{command} out --overwrite"), 1, "cannot copy");
        shell.ok(&format!("{command} out --overwrite --remove; diff -r in out"));
    }
    shell.ok("rm out/d; mkdir out/d; touch out/d/kept out/stale");
    shell.fails("basalt mirror --overwrite --remove --exclude '*kept' in out", 1, "cannot copy");
    shell.ok("[ -f out/d/kept -a -f out/stale ]");
}

#[test]
fn older_files_are_mirrored_after_a_directory_rename_or_a_symlink_change() {
    Shell::with_server().ok("
        mkdir -p {1,2,3,4}/sub; for it in 1 2 3 4; do head -c 100000 /dev/urandom > $it/sub/x; done
        ln -s 1 site; basalt mb s/bucket; sleep 0.1; basalt mirror site s/bucket
        for switch in 'ln -sfn 2 site' 'mv 2 bad; mv 3 2' 'mv 2/sub worse; mv 4/sub 2' 'ln -sf ../../1/sub/x 2/sub/x'; do
            sleep 1.1; eval $switch; basalt mirror --overwrite site s/bucket
            basalt cat s/bucket/sub/x | cmp - site/sub/x
        done");
}

#[test]
fn a_key_that_may_list_only_a_folder_copies_and_moves_it() {
    let shell = Shell::with_server();
    let policy = serde_json::json!({ "Version": "2012-10-17", "Statement": [
        { "Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::one/home/*" },
        { "Effect": "Allow", "Action": "s3:ListBucket", "Resource": "arn:aws:s3:::one",
          "Condition": { "StringLike": { "s3:prefix": "home/*" } } },
    ] });
    limit(&shell, "s3:*", &["two"]);
    shell.ok(&format!(
        "echo '{policy}' | basalt admin policy create s limited -
         touch file; basalt mb s/one; basalt cp file s/one/home/
         basalt cp -r l/one/home ./a; basalt mv -r l/one/home ./b; ls {{a,b}}/home/file"
    ));
}

#[test]
fn the_removal_of_versions_fails_for_a_name_that_has_none() {
    let shell = Shell::with_server();
    shell.ok("touch dump-1; basalt mb --with-versioning s/bucket; basalt cp dump-1 s/bucket");
    for flags in ["-r --versions", "--versions"] {
        shell.fails(&format!("basalt rm --force {flags} s/bucket/dump-"), 1, "no such");
    }
    assert_eq!(shell.keys("s/bucket"), ["dump-1"]);
}

#[test]
fn diff_reads_a_large_file_whatever_its_times() {
    Shell::with_server().ok("
        mkdir one two; for it in one two; do head -c 100000 /dev/urandom > $it/x; done
        touch -d @86400 one/x two/x; sleep 1.1; basalt mb s/bucket; basalt cp two/x s/bucket
        basalt diff one s/bucket | grep '^!'; basalt diff one two | grep '^!'
        basalt diff two s/bucket > same; basalt mirror s/bucket out; basalt diff s/bucket out >> same
        [ ! -s same ]
        touch -r out/x time; cat one/x > out/x; touch -r time out/x; basalt diff s/bucket out | grep '^!'");
}

#[test]
fn a_rebuilt_file_with_the_same_size_and_time_replaces_its_local_copy() {
    Shell::new(None).ok("
        mkdir build
        for release in 1 2; do
            sleep 0.1; head -c 100000 /dev/urandom > build/x; touch -d @86400 build/x
            basalt mirror --overwrite build ./site; cmp build/x site/x
        done
        basalt mirror --overwrite build site | grep 'Copied 0 files'");
}

#[test]
fn called_as_mc_a_copy_replaces_a_link_and_leaves_its_file_alone() {
    let contents = Shell::new(None).ok("
        echo new > file; echo old > one; echo old > two; ln -s one for-mc; ln -s two for-basalt
        { mc cp file for-mc; basalt cp file for-basalt; } >&2; cat one two for-mc");
    assert_eq!(contents, "old\nnew\nnew\n");
}

#[test]
fn an_old_file_replaces_a_newer_copy_of_its_size_also_after_both_were_equal() {
    Shell::with_server().ok(r#"
        mkdir in other; basalt mb s/bucket
        for folder in in other; do for size in 100000 17000000; do
            head -c $size /dev/urandom > $folder/$size
        done; done
        touch -d @86400 in/* other/*
        for target in s/bucket ./out; do for round in 1 2; do
            basalt cp other/* $target/
            basalt mirror --overwrite in $target | grep 'Copied 2 files'
            basalt mirror --overwrite in $target | grep 'Copied 0 files'
        done; done
    "#);
}

#[test]
fn a_mirror_asks_nothing_about_a_file_that_it_has_copied_or_verified() {
    Shell::with_server().ok(r#"
        mkdir in; basalt mb s/bucket; head -c 17000000 /dev/urandom > in/large
        # The times of a file must be in the past, or another change could leave them as they are.
        until [ $(($(date +%s) - $(stat -c %Z in/large))) -gt 2 ]; do sleep 0.1; done
        requests() { basalt --debug mirror --overwrite in s/bucket 2>&1 | grep -c 'bucket/large' || true; }
        basalt mirror in s/bucket; [ $(requests) = 0 ]
        rm -r .*/mirrors; [ $(requests) != 0 ]; [ $(requests) = 0 ]
    "#);
}

#[test]
fn a_preserving_mirror_removes_metadata_that_the_source_lacks() {
    Shell::with_server().ok("
        echo 1 > file; basalt mb s/source s/copy
        basalt cp file s/source; basalt cp --attr note=surplus file s/copy
        basalt mirror --preserve --overwrite s/source s/copy | grep 'Copied 1 file'
        basalt mirror --preserve --overwrite s/source s/copy | grep 'Copied 0 files'");
}

#[test]
fn a_preserving_mirror_adds_the_attributes_that_a_plain_one_has_left_out() {
    Shell::with_server().ok("
        mkdir in; echo 1 > in/file; touch in/empty; basalt mb s/bucket
        until [ $(($(date +%s) - $(stat -c %Z in/empty))) -gt 2 ]; do sleep 0.1; done
        basalt mirror in s/bucket
        basalt mirror --preserve --overwrite in s/bucket | grep 'Copied 2 files'
        basalt mirror --preserve --overwrite in s/bucket | grep 'Copied 0 files'");
}
