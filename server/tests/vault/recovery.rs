//! Runs the manual's procedures for rotated, restored and lost keys.

use std::path::Path;

use basalt_harness::expect_ok;

use super::manual::{Procedure, Shell};
use super::{BODY, SSE, Setup, VAULT};

const PAGE: &str = "key-services.md";

/// The node has an SSE-S3 object `old` in `plain`, and one under `tenant-a` in `lake`.
fn begin() -> Option<(Setup, Shell)> {
    let (mut shell, mut setup) = (Shell::new(Path::new(VAULT).parent())?, Setup::new()?);
    let address = format!("https://{}", setup.address);
    shell.set(&[
        ("VAULT_ADDR", &address),
        ("VAULT_CACERT", "ca.crt"),
        ("VAULT_TOKEN", &setup.root_token),
    ]);
    let script =
        r#"export MINIO_KMS_VAULT_TOKEN=$(vault token create -policy=basalt -field=token)"#;
    shell.run(&mut setup.cluster, script);
    setup.restart_node();
    let script = r#"mc alias set store "$URL" "$ACCESS_KEY" "$SECRET_KEY"
                    mc mb store/plain store/lake
                    mc admin kms key create store tenant-a
                    mc encrypt set sse-kms tenant-a store/lake"#;
    shell.run(&mut setup.cluster, script);
    write(&setup, "old");
    Some((setup, shell))
}

fn write(setup: &Setup, key: &str) {
    let client = setup.cluster.client(0);
    expect_ok(client.ask("PUT", &format!("/plain/{key}"), &[(SSE, "AES256")], BODY));
    client.put(&format!("/lake/{key}"), BODY);
}

#[track_caller]
fn await_statuses(setup: &Setup, key: &str, expected: [u16; 2]) {
    let get =
        |bucket| setup.cluster.client(0).exchange("GET", &format!("/{bucket}/{key}"), &[], b"");
    setup.cluster.wait_until(&format!("statuses {expected:?} of {key}"), || {
        ["plain", "lake"].map(|bucket| get(bucket).status) == expected
    });
}

/// Also restarts the node, so that no cached key hides a loss.
fn restore_backup(setup: &mut Setup, shell: &Shell) {
    setup.vault = None;
    shell.run(&mut setup.cluster, "rm -r vault; cp -a backup vault");
    setup.start_vault();
    setup.unseal();
    setup.restart_node();
}

#[test]
#[ignore = "slow"]
fn a_backup_from_before_a_rotation_serves_until_its_versions_are_retired() {
    let Some((mut setup, shell)) = begin() else { return };
    shell.run(&mut setup.cluster, "cp -a vault backup");
    let mut rotation = Procedure::of(PAGE, "Rotating a key");
    let rotate = rotation.next_block();
    shell.run(&mut setup.cluster, &format!("{rotate}\n{}", rotate.replace("tenant-a", "default")));
    write(&setup, "new");

    restore_backup(&mut setup, &shell);
    let test = Procedure::of(PAGE, "Restoring the service from a backup").next_block();
    let statuses = shell.run(&mut setup.cluster, &test);
    assert_eq!(statuses.matches('✔').count(), 4, "{statuses}");
    ["old", "new"].into_iter().for_each(|key| await_statuses(&setup, key, [200, 200]));

    // This version 2 differs from the one that the restore has lost.
    shell.run(&mut setup.cluster, &rotate);
    shell.run(&mut setup.cluster, &rotation.next_block());
    setup.restart_node();
    await_statuses(&setup, "old", [200, 200]);
    restore_backup(&mut setup, &shell);
    await_statuses(&setup, "old", [200, 400]);
}

#[test]
#[ignore = "slow"]
fn a_changed_default_key_takes_over_the_sse_s3_objects() {
    let Some((mut setup, shell)) = begin() else { return };
    shell.restart_with(&mut setup.cluster, &mut Procedure::of(PAGE, "Changing the default key"));
    setup
        .cluster
        .await_line(0, &["all key-encryption keys are wrapped as this node is configured"]);
    let script = "vault write transit/keys/default/config deletion_allowed=true
                  vault delete transit/keys/default
                  unset BASALT_KMS_KEY_NAME_OLD";
    shell.run(&mut setup.cluster, script);
    setup.restart_node();
    await_statuses(&setup, "old", [200, 200]);
}

#[test]
#[ignore = "slow"]
fn lost_keys_are_replaced_and_one_is_restored() {
    let Some((mut setup, mut shell)) = begin() else { return };
    let script = "for key in tenant-a default; do
                    vault write transit/keys/$key/config deletion_allowed=true exportable=true allow_plaintext_backup=true >&2
                    backup=$(vault read -field=backup transit/backup/$key)
                    vault delete transit/keys/$key >&2
                  done
                  echo -n $backup";
    let backup = shell.run(&mut setup.cluster, script);
    shell.set(&[("KEY_BACKUP", &backup)]);
    await_statuses(&setup, "old", [400, 400]);

    let mut lost = Procedure::of(PAGE, "A lost key");
    shell.restart_with(&mut setup.cluster, &mut lost);
    setup.cluster.await_line(0, &["the lost key-encryption key was replaced"]);
    setup.cluster.environment.remove("BASALT_KMS_KEY_NAME_OLD");
    setup.restart_node();
    shell.run(&mut setup.cluster, &lost.next_block());
    write(&setup, "new");
    await_statuses(&setup, "new", [200, 200]);
    await_statuses(&setup, "old", [400, 400]);

    shell.run(&mut setup.cluster, &lost.next_block());
    await_statuses(&setup, "old", [200, 400]);
    await_statuses(&setup, "new", [200, 200]);
}
