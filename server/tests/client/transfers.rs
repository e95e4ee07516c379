//! Copies real files through a real server.

use crate::shell::Shell;
#[test]
fn files_of_all_sizes_and_names_return_unchanged_by_every_route() {
    let shell = Shell::with_server();
    shell.ok(r#"
        mkdir -p 'in/a b' in/a in/ü
        head -c $((2 * 16777216 + 1)) /dev/urandom > in/parts
        head -c 300000 /dev/urandom > 'in/a b/100% +?#&<"'
        echo 1 > in/a/b; echo 2 > in/a-b; : > in/ü/empty; echo 3 > in/$'line\nbreak'
        basalt mb s/one s/two s/three
        basalt cp -r in/ s/one
        basalt mirror s/one s/two
        # Another access key makes the client carry the bytes.
        basalt admin accesskey create s --access-key other --secret-key other-secret
        basalt alias set t "$(basalt alias export s | grep -o 'http[^"]*')" other other-secret
        basalt mirror s/two t/three
        basalt mirror t/three out
        diff -r in out
        [ -z "$(basalt diff in s/three)$(basalt diff s/three out)" ]
        basalt mirror --overwrite --remove in s/three | grep 'Copied 0 files'
        basalt pipe --part-size 5MiB s/one/piped < in/parts
        basalt cat s/one/piped | cmp - in/parts
        basalt cat --tail 7 s/one/parts | cmp - <(tail -c 7 in/parts)
        basalt rb --force s/one s/two s/three
        [ -z "$(basalt ls s)$(ls ~/.mc/uploads)" ]
    "#);
}

#[test]
fn listings_and_deletions_cover_more_than_one_page() {
    let shell = Shell::with_server();
    shell.ok("mkdir in; (cd in; touch {1..1003}); basalt mb s/bucket; basalt mirror in s/bucket/p");
    assert_eq!(shell.ok("basalt du s/bucket"), "0B\t1003 objects\tbucket\n");
    shell.ok("find in -type f ! -name 7 -delete; basalt mirror --remove in s/bucket/p");
    assert_eq!(shell.ok("basalt du s/bucket"), "0B\t1 object\tbucket\n");
}

#[test]
fn mirror_replaces_and_removes_only_what_its_flags_allow() {
    let shell = Shell::with_server();
    shell.ok("
        mkdir in; echo old > in/same-size; echo 1 > in/gone; echo 1 > in/kept.tmp; echo 1 > in/touched
        basalt mb s/bucket; basalt mirror in s/bucket
        echo new > in/same-size; touch -d tomorrow in/same-size in/touched; rm in/gone in/kept.tmp
        basalt mirror in s/bucket; basalt mirror --dry-run --overwrite --remove in s/bucket");
    assert_eq!(shell.ok("basalt cat s/bucket/same-size s/bucket/gone"), "old\n1\n");
    let said = shell.ok("basalt mirror --overwrite --remove --exclude '*.tmp' in s/bucket");
    assert!(said.contains("Copied 1 file,") && said.contains("Removed `s/bucket/gone`"), "{said}");
    assert_eq!(shell.ok("basalt cat s/bucket/same-size s/bucket/kept.tmp"), "new\n1\n");

    // A link to an unmounted drive looks like this.
    let broken = "ln -s /nonexistent in/link; echo 1 > in/z; basalt mirror --remove in s/bucket";
    shell.fails(broken, 1, "nothing was removed");
    shell.fails("basalt mirror --remove mistyped s/bucket", 1, "no such folder");
    shell.fails("basalt mirror --remove s/bucket/mistyped in", 1, "no such folder");
    shell.fails("basalt mirror --remove in/. .", 2, "is within");
    shell.ok("basalt stat s/bucket/kept.tmp s/bucket/z; [ -f in/z ]");
}

#[test]
fn metadata_and_file_attributes_survive_a_copy() {
    let shell = Shell::with_server();
    let said = shell.ok("
        echo x > page.html; chmod 750 page.html; touch -d @86400 page.html; basalt mb s/bucket
        basalt cp -a --attr 'Cache-Control=no-cache;Team=data' --tags a=b page.html s/bucket
        basalt cp -a --attr Stage=2 s/bucket/page.html s/bucket/copy
        basalt cp -a s/bucket/copy back; basalt stat s/bucket/copy; stat -c 'mode %a, time %Y' back");
    for part in [
        "text/html",
        "no-cache",
        "X-Amz-Meta-Team: data",
        "Stage: 2",
        "Tagging-Count: 1",
        "mode 750, time 86400",
    ] {
        assert!(said.contains(part), "no {part} in {said}");
    }
}

#[test]
fn a_key_with_few_rights_can_do_its_job_and_no_more() {
    let shell = Shell::with_server();
    shell.ok(&format!(
        "basalt mb s/bucket; basalt admin user add s writer writer-secret
         basalt admin policy attach s writeonly --user writer
         basalt alias set w {} writer writer-secret
         head -c 17000000 /dev/zero > large; echo 1 > small
         basalt cp small w/bucket/small; basalt cp large w/bucket/large",
        shell.cluster.url(0)
    ));
    shell.fails("basalt cp w/bucket/small out", 1, "policy allows");
    shell.fails("basalt mirror --remove w/bucket bin", 1, "nothing was removed");
}

#[test]
fn shared_urls_work_without_credentials_on_a_server_with_a_region() {
    let shell = Shell::new(None).started(&["data"], &[("MINIO_SITE_REGION", "eu-test-1")]);
    let said = shell.ok(r#"
        basalt mb s/bucket; echo shared > file
        upload=$(basalt share upload "s/bucket/it's; a key" | sed -n 's/^Share: curl/curl -sf/; s/<FILE>/file/p')
        eval "$upload"
        curl -sf "$(basalt share download -E 5m "s/bucket/it's; a key" | sed -n 's/^Share: //p')"
    "#);
    assert!(said.ends_with("shared\n"), "{said}");
}

#[test]
fn mistakes_are_refused_before_anything_happens() {
    let shell = Shell::with_server();
    shell.ok("basalt mb s/bucket; echo 1 > file; basalt cp file s/bucket");
    for (script, part) in [
        ("undo s/bucket/file moved", "MinIO's mc"),
        ("rm --rewind 1d s/bucket/file", "MinIO's mc"),
        ("admin replicate status s", "MinIO's mc"),
        ("rm -r s/bucket", "add --force"),
        ("rm -r --force s", "--dangerous"),
        ("rm -r --force ''", "empty"),
        ("rm --version-id '' s/bucket/file", "--version-id"),
        ("cp file s/bucket/file s/bucket/both/", "would replace"),
        ("anonymous set download 's/bucket/????'", "any character"),
        ("rb --force s/bucket/file", "whole bucket"),
        ("cp -r s/bucket s/bucket/copy", "is within"),
    ] {
        shell.fails(&format!("basalt {script}"), 2, part);
        shell.fails(&format!("mc {script}"), 1, part);
    }
    shell.fails("basalt cp file mistyped/bucket/", 2, "neither an alias nor a directory");
    shell.fails("basalt cp file 's/bucket?acl=/'", 1, "not valid");
    shell.fails("basalt cp file s/missing/", 1, "create it with `mb`");
    assert!(!shell.path("mistyped").exists() && !shell.path("moved").exists());
    assert_eq!(
        shell.ok("mc ready s; basalt cp s/bucket/file /dev/stdout").lines().nth(1),
        Some("1")
    );
}

#[test]
fn a_restart_returns_when_the_server_serves_again() {
    let shell = Shell::with_server();
    shell.ok("basalt admin service restart s; basalt mb s/bucket");
    shell.cluster.wait_until("it has started twice", || {
        shell.cluster.logs().matches("Endpoint:").count() == 2
    });
}

#[test]
fn a_folder_does_not_include_others_whose_names_begin_with_its_own() {
    let shell = Shell::with_server();
    let said = shell.ok("
        mkdir -p in/log in/logs; touch in/log/a in/logs/b; basalt mb s/bucket >&2; basalt mirror in s/bucket >&2
        basalt cp -r s/bucket/log out >&2; basalt rm -r --force s/bucket/log; ls out");
    assert_eq!(said, "Removed `s/bucket/log/a`.\nlog\n");
    shell.fails("basalt rm -r --force s/bucket/log", 1, "no such");
    shell.ok("basalt stat s/bucket/logs/b");
}

#[test]
fn mirror_keeps_the_old_name_of_a_file_that_it_cannot_copy() {
    let shell = Shell::with_server();
    shell.ok("mkdir in; seq 9 > in/old; basalt mb s/bucket; basalt mirror in s/bucket");
    shell.ok("basalt quota set s/bucket --size 1KiB; mv in/old in/new; seq 9999 >> in/new");
    shell.fails("basalt mirror --remove in s/bucket", 1, "nothing was removed");
    shell.ok("basalt stat s/bucket/old");
}

#[test]
fn a_bucket_that_stays_public_is_not_reported_as_private() {
    let shell = Shell::with_server();
    let statement = r#"{"Effect":"Allow","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::bucket*"}"#;
    shell.ok(&format!(
        r#"echo '{{"Statement":[{statement}]}}' > wide; echo '{{"Statement":null}}' > null"#
    ));
    shell.ok("basalt mb s/bucket; basalt anonymous set-json wide s/bucket");
    shell.fails("basalt anonymous set private s/bucket", 1, "`bucket*`");
    shell.fails("basalt anonymous set-json null s/bucket", 1, "statements");
    assert_eq!(shell.ok("basalt anonymous list s/bucket"), "bucket* => readonly\n");
}
