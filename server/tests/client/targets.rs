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
fn called_as_mc_a_directory_outlasts_its_files_and_is_then_no_source() {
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
