//! Runs the manual's procedures for a lost root password and a lost master key.

use basalt_harness::{Client, Cluster, SECRET, USER, expect_ok, server_program};

use super::manual::{Procedure, Shell};
use super::{FORMER_KEY, KEY};

const USERS: &str = "authorisation.md";
const NEW_PASSWORD: &str = "a-new-password";
const FIRST_SECRET: &str = "first-secret";
const SECOND_SECRET: &str = "second-secret";
const LOG_IN: &str = r#"mc alias set basalt "$URL" "$ACCESS_KEY" "$SECRET_KEY""#;
const SSE_S3: &[(&str, &str)] = &[("x-amz-server-side-encryption", "AES256")];

fn start(variables: &[(&str, &str)]) -> Cluster {
    let mut cluster =
        Cluster::new(server_program!(), 1).with(&[("MINIO_BROWSER", "off")]).with(variables);
    cluster.drives = vec!["drive".into()];
    cluster.start(&[]);
    cluster
}

fn shell() -> Option<Shell> {
    let mut shell = Shell::new(None)?;
    shell.set(&[
        ("NEW_PASSWORD", NEW_PASSWORD),
        ("FOUND_PASSWORD", SECRET),
        ("SECRET", SECOND_SECRET),
    ]);
    Some(shell)
}

fn add_users(shell: &Shell, cluster: &mut Cluster, names: &str) {
    let script = format!(
        "{LOG_IN}
         mc mb --with-versioning basalt/lake
         for name in {names}; do
           mc admin user add basalt $name {FIRST_SECRET}
           mc admin policy attach basalt readwrite --user $name
         done"
    );
    shell.run(cluster, &script);
}

fn status(cluster: &Cluster, signer: (&str, &str)) -> u16 {
    cluster.client(0).signing_as(signer).exchange("GET", "/lake", &[], b"").status
}

fn root(cluster: &Cluster) -> Client {
    cluster.client(0).signing_as((USER, &cluster.environment["BASALT_ROOT_PASSWORD"]))
}

fn await_locked_count(cluster: &Cluster, count: Option<&str>) {
    cluster.wait_until(&format!("{count:?} locked secrets"), || {
        let health = cluster.client(0).exchange("GET", "/minio/health/cluster", &[], b"");
        health.status == 200 && health.header("x-basalt-locked-secrets") == count
    });
}

#[test]
#[ignore = "slow"]
fn every_kind_of_secret_is_set_again_after_the_root_password_is_lost() {
    let Some(mut shell) = shell() else { return };
    let (mut cluster, remote) = (start(&[]), start(&[]));
    let target = |secret: &str| format!("http://remote:{secret}@{}/lake", remote.addresses[0]);
    shell.set(&[("REMOTE", &remote.url(0)), ("KEY", "remote"), ("RULE", "to-remote")]);
    shell.set(&[("TARGET_URL", &target(SECOND_SECRET))]);
    add_users(&shell, &mut cluster, "alice bob carol");
    let set_up = format!(
        r#"mc alias set remote "$REMOTE" "$ACCESS_KEY" "$SECRET_KEY"
        mc admin user add remote remote "$SECRET"
        mc admin policy attach remote readwrite --user remote
        mc mb remote/cold
        mc mb --with-versioning remote/lake
        mc admin accesskey create basalt carol --access-key backup-key --secret-key {FIRST_SECRET}
        mc ilm tier add minio basalt COLD --endpoint "$REMOTE" --access-key remote --secret-key "$SECRET" --bucket cold
        mc replicate add basalt/lake --id "$RULE" --priority 1 --remote-bucket "$TARGET_URL"
        mc admin config set basalt audit_webhook:log enable=off endpoint="$REMOTE" auth_token={FIRST_SECRET}"#
    );
    shell.run(&mut cluster, &set_up);

    let mut lost = Procedure::of(USERS, "A lost root password");
    shell.restart_with(&mut cluster, &mut lost);
    cluster.await_line(0, &["secrets are locked", "user alice"]);
    await_locked_count(&cluster, Some("7"));
    let list = lost.next_block();
    let listed = shell.run(&mut cluster, &list);
    for line in [
        "user\talice\nuser\tbob\nuser\tcarol\nservice-account\tbackup-key\ntier\tCOLD\n",
        "replication-target\tlake/",
        "setting\taudit_webhook:log auth_token\n",
    ] {
        assert!(listed.contains(line), "{listed}");
    }
    assert_eq!(status(&cluster, ("alice", FIRST_SECRET)), 500);
    root(&cluster).put("/lake/written-meanwhile", b"data");
    let as_monitoring = r#"mc admin cluster iam export basalt >&2
        mc admin config export basalt >&2 && exit 1
        mc admin user add basalt monitoring "$SECRET" >&2
        mc admin policy attach basalt diagnostics --user monitoring >&2
        ACCESS_KEY=monitoring SECRET_KEY=$SECRET basalt_admin info | jq --compact-output .lockedSecrets"#;
    assert_eq!(shell.run(&mut cluster, as_monitoring), "{\"count\":7,\"secrets\":[]}\n");

    shell.run(&mut cluster, &lost.next_block());
    let listed = shell.run(&mut cluster, &list);
    assert_eq!(Vec::from_iter(listed.lines().filter(|line| line.contains('\t'))), ["user\tcarol"]);
    let signers = [("alice", SECOND_SECRET), ("backup-key", SECOND_SECRET), ("bob", FIRST_SECRET)];
    assert_eq!(signers.map(|signer| status(&cluster, signer)), [200, 200, 403]);
    shell.run(&mut cluster, "mc ilm tier check basalt COLD; mc admin config export basalt");
    cluster.wait_until("the replica", || {
        remote.client(0).exchange("GET", "/lake/written-meanwhile", &[], b"").status == 200
    });
    await_locked_count(&cluster, Some("1"));

    shell.restart_with(&mut cluster, &mut Procedure::of(USERS, "If the password is found"));
    cluster.await_line(0, &["user secrets were re-encrypted"]);
    cluster.environment.retain(|name, _| !name.ends_with("_OLD"));
    cluster.stop_all();
    cluster.start(&[]);
    assert_eq!(status(&cluster, ("carol", FIRST_SECRET)), 200);
    assert_eq!(signers.map(|signer| status(&cluster, signer)), [200, 200, 403]);
    assert!(!shell.run(&mut cluster, &list).contains('\t'));
}

#[test]
#[ignore = "slow"]
fn a_site_gets_its_users_back_from_its_peer() {
    let Some(mut shell) = shell() else { return };
    let (mut berlin, paris) = (start(&[]), start(&[]));
    shell.set(&[("PARIS", &paris.url(0))]);
    let aliases = r#"mc alias set berlin "$URL" "$ACCESS_KEY" "$SECRET_KEY"
                     mc alias set paris "$PARIS" "$ACCESS_KEY" "$FOUND_PASSWORD""#;
    add_users(&shell, &mut berlin, "alice");
    shell.run(&mut berlin, &format!("{aliases}; mc admin replicate add berlin paris"));
    paris.wait_until("the user", || status(&paris, ("alice", FIRST_SECRET)) == 200);

    berlin.set("BASALT_ROOT_PASSWORD", NEW_PASSWORD);
    berlin.stop_all();
    berlin.start(&[]);
    berlin.await_line(0, &["site replication is delayed", "the secret for site paris is locked"]);
    shell.run(&mut berlin, aliases);
    shell.run(&mut berlin, &Procedure::of(USERS, "A site with locked secrets").next_block());
    berlin.await_line(0, &["locked site metadata was rebuilt from the other sites"]);
    assert_eq!(status(&berlin, ("alice", FIRST_SECRET)), 200);
    root(&berlin).put("/lake/new", b"data");
    paris.wait_until("the replica", || {
        paris.client(0).exchange("GET", "/lake/new", &[], b"").status == 200
    });
    await_locked_count(&berlin, None);
}

#[test]
#[ignore = "slow"]
fn root_changes_its_password_and_is_enabled_again() {
    let Some(shell) = shell() else { return };
    let mut cluster = start(&[]);
    add_users(&shell, &mut cluster, "alice");
    shell.restart_with(&mut cluster, &mut Procedure::of(USERS, "Changing the root credentials"));
    cluster.await_line(0, &["user secrets were re-encrypted"]);
    assert_eq!(status(&cluster, ("alice", FIRST_SECRET)), 200);

    shell.run(&mut cluster, &format!("{LOG_IN}; mc admin config set basalt api root_access=off"));
    assert_eq!(status(&cluster, (USER, NEW_PASSWORD)), 403);
    shell.restart_with(&mut cluster, &mut Procedure::of(USERS, "Disabling root"));
    shell.run(&mut cluster, "mc admin config set basalt api requests_max=100");
    assert_eq!(status(&cluster, (USER, NEW_PASSWORD)), 200);
}

#[test]
#[ignore = "slow"]
fn a_lost_master_key_is_replaced_and_found() {
    let Some(mut shell) = shell() else { return };
    shell.set(&[("FOUND_KEY", FORMER_KEY), ("NEW_KEY", KEY)]);
    let mut cluster = start(&[("MINIO_KMS_SECRET_KEY", FORMER_KEY)]);
    let client = cluster.client(0);
    let statuses =
        || ["/lake/old", "/lake/new"].map(|key| client.exchange("GET", key, &[], b"").status);
    add_users(&shell, &mut cluster, "alice carol");
    expect_ok(client.ask("PUT", "/lake/old", SSE_S3, b"old"));

    // Without the declaration, the key may be mistyped.
    cluster.set("MINIO_KMS_SECRET_KEY", KEY);
    cluster.stop_all();
    cluster.start(&[]);
    cluster.await_line(0, &["encrypted objects need their master key", "_OLD=lost"]);
    assert_eq!(client.exchange("PUT", "/lake/new", SSE_S3, b"new").status, 503);

    let mut lost = Procedure::of("encryption.md", "A lost master key");
    shell.restart_with(&mut cluster, &mut lost);
    cluster.await_line(0, &["the lost key-encryption key was replaced"]);
    cluster.await_line(0, &["a new key for secrets was added"]);
    shell.restart_with(&mut cluster, &mut lost);
    expect_ok(client.ask("PUT", "/lake/new", SSE_S3, b"new"));
    shell.run(&mut cluster, r#"mc admin user add basalt alice "$SECRET""#);
    assert_eq!(statuses(), [503, 200]);
    await_locked_count(&cluster, Some("1"));

    shell.restart_with(&mut cluster, &mut lost);
    cluster.await_line(0, &["key-encryption key rewrapped"]);
    cluster.await_line(0, &["user secrets were re-encrypted"]);
    cluster.environment.remove("BASALT_KMS_SECRET_KEY_OLD");
    cluster.stop_all();
    cluster.start(&[]);
    assert_eq!(statuses(), [200, 200]);
    let signers = [("alice", SECOND_SECRET), ("carol", FIRST_SECRET)];
    assert_eq!(signers.map(|signer| status(&cluster, signer)), [200, 200]);
}
