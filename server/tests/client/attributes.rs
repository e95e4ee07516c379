//! The tags, lock, encryption and permissions of copies, for every size and route.

use basalt_harness::text;
use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::mirroring::limit;
use crate::shell::Shell;

const KEY: (&str, &str) =
    ("MINIO_KMS_SECRET_KEY", "main:AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=");
const LOCK: &str = "x-amz-object-lock-mode=GOVERNANCE;x-amz-object-lock-legal-hold=ON;\
    x-amz-object-lock-retain-until-date=2099-01-01T00:00:00Z";

/// `s/from` has a small and a large object with all attributes.
fn with_protected_objects() -> Shell {
    let shell = Shell::new(None).started(&["data"], &[KEY]);
    shell.ok(&format!(
        "mkdir in; echo 1 > in/small; head -c 17000000 /dev/zero > in/large; basalt mb --with-lock s/from
         MC_ENC_S3=s/from basalt cp -r --tags a=b --attr 'Team=data;{LOCK}' in/ s/from"
    ));
    shell
}

#[test]
fn every_route_keeps_metadata_tags_lock_and_encryption() {
    let (shell, other) = (with_protected_objects(), Shell::new(None).started(&["data"], &[KEY]));
    shell.ok(&format!(
        "{}; basalt mb --with-lock s/copy t/copy
         basalt cp -r s/from/ s/copy/plain; basalt cp -r --attr Stage=2 s/from/ s/copy/changed
         basalt mirror s/from t/copy/plain",
        other.alias_command("t")
    ));
    for (store, folder) in [(&shell, "plain"), (&shell, "changed"), (&other, "plain")] {
        for name in ["small", "large"] {
            let path = format!("/copy/{folder}/{name}");
            let head = store.cluster.client(0).exchange("HEAD", &path, &[], b"");
            for (header, value) in [
                ("meta-team", "data"),
                ("tagging-count", "1"),
                ("object-lock-mode", "GOVERNANCE"),
                ("object-lock-legal-hold", "ON"),
                ("server-side-encryption", "AES256"),
            ] {
                assert_eq!(head.header(&format!("x-amz-{header}")), Some(value), "{path} {header}");
            }
        }
    }
}

#[test]
fn attributes_that_the_target_cannot_keep_cause_a_warning_or_fail_the_copy() {
    let (shell, other) = (with_protected_objects(), Shell::with_server());
    shell.ok(&format!("{}; basalt mb t/copy", other.alias_command("t")));
    shell.fails("basalt mirror --preserve s/from t/copy", 1, "--with-lock");
    shell.fails("mc mirror s/from t/copy", 1, "--with-lock");
    shell.fails("basalt mv -r s/from/ t/copy", 1, "the copy needs its encryption");
    assert_eq!((shell.keys("s/from").len(), shell.keys("t/copy").len()), (2, 0));
    let output = shell.run("basalt mirror s/from t/copy");
    let said = text(&output.stderr);
    assert!(output.status.success(), "{said}");
    for part in ["lacks its encryption", "lacks its retention"] {
        assert_eq!(said.matches(part).count(), 1, "{said}");
    }
    shell.ok("basalt stat t/copy/large | grep 'Tagging-Count: 1'");
}

#[test]
fn the_variables_of_mc_take_effect_or_stop_the_command() {
    let shell = Shell::new(None).started(&["data"], &[KEY]);
    shell.ok(&format!(
        "echo 1 > file; basalt mb s/bucket
         echo 'MC_HOST_offsite={}' > aliases
         MC_CONFIG_ENV_FILE=aliases MC_ENC_KMS=offsite/bucket/=main mc cp file offsite/bucket/a
         MC_ENC_S3=s/bucket/b mc pipe s/bucket/b < file",
        shell.url_with_keys()
    ));
    for (path, method) in [("/bucket/a", "aws:kms"), ("/bucket/b", "AES256")] {
        let head = shell.cluster.client(0).exchange("HEAD", path, &[], b"");
        assert_eq!(head.header("x-amz-server-side-encryption"), Some(method));
    }
    for (variable, part) in [
        ("MC_ENC_S3=s/mistyped", "matches no argument"),
        ("MC_ENC_KMS=s/bucket", "has no key"),
        ("MC_ENC_KMS=s/bucket=unknown", "encryption"),
        ("MC_ENCRYPT_KEY=s/bucket=secret", "does not support"),
        ("MC_STS_ENDPOINT_s=http://127.0.0.1:1", "does not support"),
        ("MC_CONFIG_ENV_FILE=missing", "cannot read missing"),
        ("MC_CONFIG_ENV_FILE=file", "line 1"),
    ] {
        shell.fails(&format!("{variable} mc cp file s/bucket/c"), 1, part);
    }
    assert_eq!(shell.keys("s/bucket"), ["a", "b"]);
}

#[test]
fn a_copy_of_a_private_file_is_private() {
    let shell = Shell::with_server();
    let modes = shell.ok("
        umask 022; echo 1 > secret; echo 1 > open; chmod 600 secret; basalt mb s/bucket >&2
        { basalt cp secret open ./copies/; basalt cp open s/bucket; basalt cp -a s/bucket/open back; } >&2
        stat -c %a copies/secret copies/open back");
    assert_eq!(modes, "600\n644\n644\n");
}

#[test]
fn a_preserving_mirror_follows_a_change_of_attributes_and_then_copies_nothing() {
    let shell = with_protected_objects();
    shell.ok("
        basalt mb --with-lock s/copy; basalt mb s/files
        mirror() { for folders in 's/from s/copy' 'in s/files' 's/files out'; do
            basalt mirror -a --overwrite $folders | grep \"Copied $1 file\"
        done; }
        mirror 2; mirror 0
        basalt tag set s/from/small a=c; chmod 600 in/small
        mirror 1; mirror 0
        basalt tag list s/copy/small | grep c; stat -c %a out/small | grep 600");
}

#[test]
fn a_local_copy_keeps_directories_private_and_a_moved_file_keeps_its_mode() {
    let modes = Shell::new(None).ok("
        umask 022; mkdir -p in/open; echo 1 > in/open/run; chmod 700 in; chmod 755 in/open/run
        { basalt cp -r in ./copy; basalt mirror in ./mirror; basalt mv -r in ./moved; } >&2
        stat -c %a copy copy/in copy/in/open mirror moved/in moved/in/open/run");
    assert_eq!(modes, "755\n700\n755\n700\n700\n755\n");
}

#[test]
fn the_rights_of_a_group_or_an_acl_do_not_pass_to_another_group() {
    let shell = Shell::new(None);
    // The user 33 may read, and the file's group may not.
    let entries = [(1_u16, 6_u16, !0_u32), (2, 4, 33), (4, 0, !0), (16, 4, !0), (32, 0, !0)];
    let entries = entries.map(|(tag, bits, id)| {
        [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat()
    });
    let (name, acl) = ("system.posix_acl_access", [vec![2, 0, 0, 0], entries.concat()].concat());
    shell.ok("echo 1 > listed; echo 2 > grouped; chmod 640 grouped");
    // Not every file system has ACLs, and not every user has a second group.
    if setxattr(shell.path("listed"), name, &acl, XattrFlags::empty()).is_ok() {
        assert_eq!(shell.ok("basalt cp listed new >&2; stat -c %a new"), "600\n");
        shell.ok("basalt cp grouped listed");
        let mut kept = vec![0; acl.len()];
        getxattr(shell.path("listed"), name, &mut kept[..]).unwrap();
        assert_eq!(kept, acl);
    }
    if shell.run("chgrp $(($(id -g) + 1)) grouped").status.success() {
        assert_eq!(shell.ok("basalt cp grouped other >&2; stat -c %a other"), "600\n");
    }
}

#[test]
fn a_copy_within_a_store_keeps_a_redirect() {
    let shell = Shell::with_server();
    shell.ok("
        echo 1 > file; basalt mb s/bucket
        basalt cp --attr 'x-amz-website-redirect-location=/new;team=data' file s/bucket/a
        basalt cp s/bucket/a s/bucket/b");
    let head = shell.cluster.client(0).exchange("HEAD", "/bucket/b", &[], b"");
    assert_eq!(head.header("x-amz-website-redirect-location"), Some("/new"));
    assert_eq!(head.header("x-amz-meta-team"), Some("data"));
}

#[test]
fn server_side_copies_skip_head_requests_for_plain_sources() {
    let shell = Shell::new(None).started(&["data"], &[KEY]);
    shell.ok("echo 1 > file; basalt mb --with-lock s/bucket");
    for (number, (flags, name)) in [
        ("--enc-s3 s/bucket", "server-side-encryption"),
        ("--attr x-amz-object-lock-legal-hold=ON", "object-lock-legal-hold"),
        ("--attr x-amz-website-redirect-location=/new", "website-redirect-location"),
    ]
    .into_iter()
    .enumerate()
    {
        let log = shell.ok(&format!(
            "for key in a b c; do basalt cp file s/bucket/{number}/$key; done
             basalt cp {flags} file s/bucket/{number}/d
             basalt --debug cp -r --max-workers 1 s/bucket/{number}/ s/bucket/copy{number}/ 2>&1"
        ));
        let is_read = |key| {
            let path = format!("/bucket/{number}/{key}");
            log.lines().any(|line| line.contains("HEAD") && line.contains(&path))
        };
        assert_eq!(["a", "b", "c", "d"].map(is_read), [true, false, false, true], "{log}");
        assert_ne!(header(&shell, &format!("/bucket/copy{number}/d"), name), "");
    }
}

#[test]
fn a_preserving_mirror_follows_the_encryption_of_an_unchanged_source() {
    let shell = Shell::new(None).started(&["data"], &[KEY]);
    shell.ok("
        echo 1 > file; basalt mb s/from s/copy; basalt cp file s/from/a
        basalt mirror s/from s/copy; basalt cp --enc-s3 s/from file s/from/a
        basalt mirror --preserve --overwrite s/from s/copy");
    assert_eq!(header(&shell, "/copy/a", "server-side-encryption"), "AES256");
}

#[test]
fn an_invalid_mc_insecure_value_is_refused() {
    let shell = Shell::new(None);
    shell.fails("MC_INSECURE=never basalt ls .", 2, "MC_INSECURE");
    shell.ok("for word in '' 0 False on; do MC_INSECURE=$word basalt ls .; done");
}

fn header(shell: &Shell, path: &str, name: &str) -> String {
    let head = shell.cluster.client(0).exchange("HEAD", path, &[], b"");
    head.header(&format!("x-amz-{name}")).unwrap_or_default().to_owned()
}

#[test]
fn a_retention_replaces_only_a_weaker_default() {
    let shell = Shell::with_server();
    shell.ok("echo 1 > file; basalt mb --with-lock s/one s/one-vault s/one-open");
    let setting = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
        <DefaultRetention><Mode>COMPLIANCE</Mode><Days>365</Days></DefaultRetention></Rule></ObjectLockConfiguration>";
    shell.cluster.client(0).put("/one-vault?object-lock=", setting.as_bytes());
    shell.ok(&format!(
        r#"lock() {{ basalt cp --attr "x-amz-object-lock-mode=$2;x-amz-object-lock-retain-until-date=$3" file s/one/$1; }}
        lock weak GOVERNANCE $(date -ud tomorrow +%FT%TZ); lock strong COMPLIANCE 2099-01-01T00:00:00Z
        basalt cp --attr '{LOCK}' file s/one/mixed"#
    ));
    limit(&shell, "s3:GetBucketObjectLockConfiguration", &["one*"]);
    for alias in ["s", "l"] {
        let mirror = format!("basalt mirror -a --overwrite {alias}/one {alias}/one-vault/{alias}");
        shell.fails(&mirror, 0, &format!("{alias}/mixed`"));
        shell.ok(&format!("{mirror} | grep 'Copied 0 files'"));
        for name in ["weak", "strong", "mixed"] {
            let lock = |it| header(&shell, &format!("/one-vault/{alias}/{name}"), it);
            assert_eq!(lock("object-lock-mode"), "COMPLIANCE", "{alias} {name}");
            assert_eq!(lock("object-lock-retain-until-date").starts_with("2099"), name == "strong");
            assert_eq!(lock("object-lock-legal-hold") == "ON", name == "mixed");
        }
        shell.fails(&format!("basalt mv {alias}/one/mixed {alias}/one-vault/"), 1, "retention");
    }
    shell.ok("basalt cp l/one/weak l/one-open");
    assert_eq!(header(&shell, "/one-open/weak", "object-lock-mode"), "GOVERNANCE");
}

#[test]
fn a_locked_object_is_restored_into_a_plain_bucket_of_its_store() {
    let shell = with_protected_objects();
    shell.ok("basalt mb s/plain");
    for copy in ["mc cp -r s/from/ s/plain/a", "basalt mirror -a s/from s/plain/b"] {
        shell.fails(copy, 0, "lacks its retention");
    }
    shell.ok("basalt mirror -a --overwrite s/from s/plain/b | grep 'Copied 0 files'");
    shell.fails("basalt mv -r s/from/ s/plain/c", 1, "--with-lock");
    assert_eq!((shell.keys("s/from").len(), shell.keys("s/plain").len()), (2, 4));
}

#[test]
fn a_default_encryption_applies_also_if_the_key_cannot_read_it() {
    let shell = Shell::new(None).started(&["data"], &[KEY]);
    shell
        .ok("touch a b; basalt mb s/one s/one-kms s/one-plain; basalt cp --enc-s3 s/one a b s/one");
    let setting = "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>\
        <SSEAlgorithm>aws:kms</SSEAlgorithm><KMSMasterKeyID>main</KMSMasterKeyID>\
        </ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>";
    shell.cluster.client(0).put("/one-kms?encryption=", setting.as_bytes());
    limit(&shell, "s3:GetEncryptionConfiguration", &["one*"]);
    for (bucket, method) in [("one-kms", "aws:kms"), ("one-plain", "AES256")] {
        shell.ok(&format!("basalt mirror l/one l/{bucket}"));
        for name in ["a", "b"] {
            assert_eq!(
                header(&shell, &format!("/{bucket}/{name}"), "server-side-encryption"),
                method
            );
        }
    }
}

#[test]
fn an_object_without_tags_is_preserved_by_a_key_that_cannot_read_tags() {
    let shell = Shell::with_server();
    shell.ok("touch file; basalt mb s/one; basalt cp file s/one");
    limit(&shell, "s3:GetObjectTagging", &["one/*"]);
    shell.fails("basalt cp -a l/one/file l/one/copy", 0, "are not read");
}

#[test]
fn the_file_that_replaces_a_link_to_a_private_file_is_private() {
    let mode = Shell::with_server().ok("
        umask 022; mkdir out; touch key secret; chmod 600 secret; ln -s ../secret out/key
        { basalt mb s/bucket; basalt cp key s/bucket; basalt cp s/bucket/key out/; } >&2
        stat -Lc %a out/key");
    assert_eq!(mode, "600\n");
}

#[test]
fn a_newer_copy_without_a_checksum_is_replaced_if_its_first_or_last_bytes_differ() {
    let shell = Shell::new(None).started(&["data"], &[KEY]);
    shell.ok("basalt mb s/source s/copy");
    let with = |at: usize| Vec::from_iter((0..200_000).map(|it| u8::from(it == at)));
    let put = |path: &str, body: &[u8]| {
        let encrypted = [("x-amz-server-side-encryption", "AES256")];
        assert_eq!(shell.cluster.client(0).ask("PUT", path, &encrypted, body).status, 200);
    };
    put("/source/key", &with(usize::MAX));
    for at in [0, 199_999] {
        put("/copy/key", &with(at));
        shell.ok("basalt mirror --overwrite s/source s/copy | grep 'Copied 1 file'");
    }
    put("/copy/key", &with(usize::MAX));
    shell.ok("basalt mirror --overwrite s/source s/copy | grep 'Copied 0 files'");
}
