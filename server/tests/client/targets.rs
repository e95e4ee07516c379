//! Where `cp` and `mv` put their copies, and what `mv` and `rm` delete.

use crate::shell::Shell;

#[test]
fn a_recursive_copy_of_a_file_goes_into_a_folder() {
    let shell = Shell::with_server();
    shell.ok("echo 1 > a; echo 2 > b; basalt mb s/bucket; for file in a b; do mc cp -r $file s/bucket/monday; done");
    assert_eq!(shell.keys("s/bucket"), ["monday/a", "monday/b"]);
    shell.fails("basalt cp -r b s/bucket/monday/a", 2, "is no folder");
    shell.fails("mkdir x; echo 3 > x/a; basalt cp -r a x/ s/bucket/both", 1, "another source");
}

#[test]
fn an_alias_that_is_not_set_is_not_taken_for_a_directory() {
    let shell = Shell::new(None);
    shell.ok("mkdir -p backups/2026; touch backups/2026/dump");
    for target in ["backups", "backups/", "./backups", "backups/2026/..", "."] {
        shell.fails(&format!("mc rm -r --force {target}"), 1, "--dangerous");
    }
    shell.fails("mc cp backups/2026/dump offsite/bucket/", 1, "neither an alias nor a directory");
    shell.fails("mc mb offsite/bucket", 1, "neither an alias nor a directory");
    assert_eq!(shell.ok("mc mb ./new"), "Local directory created successfully `./new`.\n");
    shell.ok("[ -f backups/2026/dump -a ! -e offsite ]; mc rm -r --force --dangerous backups; [ ! -e backups ]");
}

#[test]
fn called_as_mc_emptied_directories_remain_and_copying_them_fails() {
    let shell = Shell::with_server();
    shell.ok("
        mkdir -p spool/a spool/b; touch spool/a/1 spool/b/1; basalt mb s/bucket
        mc rm -r --force spool/a/; mc mv -r spool s/bucket; [ -d spool/a -a -d spool/b ]");
    shell.fails("mc cp -r spool/ s/bucket", 1, "no files");
}

#[test]
fn special_files_are_written_to_and_read_to_their_end() {
    let shell = Shell::with_server();
    shell.ok("
        echo content > pipe; basalt mb s/bucket; basalt cp pipe s/bucket; mkdir out; mkfifo out/pipe
        exec 3<> out/pipe
        basalt cp s/bucket/pipe out/; basalt cp -r s/bucket/ out; [ -p out/pipe ]
        head -n 2 <&3 | grep -c content | grep 2
        echo first > log; basalt cp s/bucket/pipe /dev/stdout >> log
        echo streamed | basalt cp /dev/stdin saved");
    assert_eq!(shell.ok("head -n 2 log; cat saved"), "first\ncontent\nstreamed\n");
}

#[test]
fn mv_deletes_each_source_after_its_copy() {
    let shell = Shell::with_server();
    shell.ok("
        mkdir -p in/a/b kept; echo 1 > in/a/b/c; head -c 17000000 /dev/urandom > in/large; cp -r in before
        touch kept/file; basalt mb s/one s/two
        basalt mv -r in s/one; [ ! -e in ]
        basalt mv -r s/one/in s/two/; basalt mv s/two/in/large s/two/in/renamed
        basalt mv -r s/two/in/ ./out; basalt mv out/renamed out/large; diff -r before out
        ln -s ../kept out/link; basalt mv -r out ./moved; [ -f kept/file -a -L out/link ]");
    assert_eq!(shell.keys("s"), [""; 0]);
}

#[test]
fn mv_takes_a_new_object_to_the_same_name_in_another_store() {
    let (shell, other) = (Shell::with_server(), Shell::with_server());
    shell.ok(&format!(
        "{}; echo 1 > file; basalt mb s/bucket t/bucket
         basalt cp file s/bucket; basalt mv s/bucket/file t/bucket",
        other.alias_command("t")
    ));
    assert_eq!((shell.keys("s").len(), shell.keys("t").len()), (0, 1));
}

#[test]
fn mv_keeps_a_source_that_is_its_own_target_or_was_not_copied() {
    let shell = Shell::with_server();
    let other_url = shell.url_with_keys().replace("127.0.0.1", "localhost");
    shell.ok("echo 1 > file; ln -s file link; basalt mb s/bucket; basalt cp file s/bucket");
    for paths in ["file link", "file .", "s/bucket/file s/bucket/", "s/bucket/file t/bucket/file"] {
        shell.fails(&format!("MC_HOST_t='{other_url}' basalt mv {paths}"), 1, "are the same");
    }
    shell.fails("basalt mv file s/missing/", 1, "cannot move");
    shell.fails("basalt mv -r s/bucket/fi ./out", 1, "no such");
    assert_eq!(shell.ok("basalt cat file s/bucket/file"), "1\n1\n");
}

#[test]
fn no_copy_is_written_into_a_source() {
    let shell = Shell::with_server();
    shell.ok("basalt mb s/bucket");
    for command in ["mv -r", "cp -r", "mirror --overwrite"] {
        shell.ok("
            mkdir -p up/data/data; echo outer > up/data/f; echo inner > up/data/data/f
            rm -f up/f; basalt rm -r --force s/bucket/ || true; basalt cp -r up/ s/bucket");
        for top in ["s/bucket", "./up"] {
            shell.fails(&format!("basalt {command} {top}/data/ {top}/"), 1, "into the source");
            assert_eq!(
                shell.ok(&format!("basalt cat {top}/f {top}/data/data/f")),
                "outer\ninner\n"
            );
        }
    }
    shell.ok("mkdir -p new/up; echo new > new/up/f");
    shell.fails("basalt mv -r new/ up/f ./", 1, "into the source");
    assert_eq!(shell.ok("cat f new/up/f"), "outer\nnew\n");
}

#[test]
fn mv_keeps_a_source_whose_key_the_target_merges_with_another() {
    let shell = Shell::with_server();
    let other = Shell::new(None).started(&["data"], &[("BASALT_COMPAT_ON_FIRST_START", "on")]);
    shell.ok(&format!("{}; basalt mb s/data t/data s/exact", other.alias_command("t")));
    for number in 0..20 {
        shell.cluster.client(0).put(&format!("/data//{number}"), b"odd\n");
        shell.cluster.client(0).put(&format!("/data/{number}"), b"plain\n");
    }
    shell.fails("basalt mv -r s/data/ t/data/", 1, "under one name");
    assert_eq!(shell.ok("basalt cat t/data/{0..19}"), "plain\n".repeat(20));
    shell.ok("basalt mv -r s/data/ s/exact/");
    assert_eq!(shell.ok("basalt cat s/exact//{0..19}"), "odd\n".repeat(20));
}

#[test]
fn mv_moves_a_symlink_before_its_target() {
    let shell = Shell::with_server();
    shell.ok("
        basalt mb s/bucket
        fill() { mkdir -p in; echo 1 > in/a; ln -s a in/b; ln -s ../in/b in/c; }
        fill; basalt mv --max-workers 1 -r in/ s/bucket/all/
        fill; basalt mv --max-workers 1 in/* s/bucket/named/; rmdir in");
    assert_eq!(shell.ok("basalt cat s/bucket/{all,named}/{a,b,c}"), "1\n".repeat(6));
    shell.ok("mkdir -p in out/b; echo 1 > in/a; ln -s a in/b");
    shell.fails("basalt mv -r in/ out", 1, "leads to it");
    shell.ok("cat in/b");
}

#[test]
fn a_copy_to_standard_output_prints_only_the_data() {
    let shell = Shell::new(None);
    let script = "echo 1 > file; basalt cp file /dev/stdout; basalt --json cp file /dev/fd/1";
    assert_eq!(shell.ok(script), "1\n1\n");
}

#[test]
fn a_file_that_states_no_size_is_copied_with_its_content() {
    Shell::with_server().ok("
        basalt mb s/bucket; basalt cp /proc/version s/bucket; basalt cp /proc/version copy
        cat /proc/version > expected; cmp expected copy; basalt cat s/bucket/version | cmp - expected");
}

#[test]
fn mb_reports_a_bucket_that_lacks_the_requested_lock() {
    let shell = Shell::with_server();
    shell.ok("basalt mb s/plain; basalt mb --with-lock s/vault; basalt mb -p --with-lock s/vault");
    shell.fails("basalt mb -p --with-lock s/plain", 1, "has no object lock");
    shell.fails("basalt mb --with-lock s/plain/folder", 1, "has no object lock");
    shell.fails("mc mb -p --with-lock s/plain", 0, "has no object lock");
}
