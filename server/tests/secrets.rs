//! Tests that, after the root credentials or the master key change, the old ones decrypt nothing on
//! any drive.
//!
//! They decrypt only the deployment's wrapped keys, so the test searches the drives for those, both
//! as stored and under each drive key. One drive is offline during the change.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

#[path = "secrets/manual.rs"]
mod manual;
#[path = "secrets/recovery.rs"]
mod recovery;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use basalt_encoding::admin::encryption::encrypt_admin_body;
use basalt_engine::drive_key::{DriveKey, encrypted_keys};
use basalt_engine::superblock::MAGIC;
use basalt_engine::units::{BLOCK_BYTES, Key};
use basalt_harness::{Cluster, SECRET, USER, Variables, server_program};
use basalt_sets::wrapping::WrappingKeys;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustix::fs::{SeekFrom, seek};

const DRIVES: [&str; 4] = ["d1", "d2", "d3", "d4"];
/// The associated data of the first wrapped key for secrets, and of the wrapped key for objects.
const KEYS: [&str; 2] = ["identity/keys 0", "encryption/key"];
const FORMER_KEY: &str = "one:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
const KEY: &str = "one:AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";

fn serve(cluster: &mut Cluster, variables: &Variables) {
    cluster.replace_environment(&[&[("BASALT_ROOT_USER", USER)], variables].concat());
    cluster.start(&["d{1...4}"]);
}

/// All bytes of a drive, including those in freed space.
fn bytes_of(drive: &Path) -> Vec<u8> {
    let file = File::open(drive.join("basalt.data")).expect("a drive");
    let (mut all, mut end) = (Vec::new(), 0);
    while let Ok(start) = seek(&file, SeekFrom::Data(end)) {
        end = seek(&file, SeekFrom::Hole(start)).expect("every file ends with one");
        let mut bytes = vec![0; (end - start) as usize];
        file.read_exact_at(&mut bytes, start).expect("it is there");
        bytes
            .chunks(BLOCK_BYTES)
            .filter(|block| *block != [0; BLOCK_BYTES])
            .for_each(|block| all.extend(block));
    }
    all
}

/// The states of `key` that the drive keys in the superblocks decrypt, from journal entries and index rows.
fn lifted(bytes: &[u8], key: &Key) -> Vec<Vec<u8>> {
    let superblocks = bytes.chunks(BLOCK_BYTES).filter(|block| block.starts_with(MAGIC));
    let drive_keys =
        superblocks.flat_map(|block| [464, 496].map(|at| block[at..].first_chunk().copied()));
    let drive_keys: BTreeSet<[u8; 32]> = drive_keys.flatten().collect();
    let name = key.name();
    let names = bytes.windows(name.len()).enumerate().filter(|(_, some)| *some == name);
    let places = names.map(|(at, _)| at + name.len()).flat_map(|at| {
        let entry = at - key.as_bytes().len() - 10;
        let entry_bytes = u32::from_le_bytes(*bytes[entry..].first_chunk().expect("a length"));
        // A row has flags and a length of two bytes; the first byte of its value may be that of the row before.
        let row_end =
            at + 3 + (usize::from(bytes[at + 1] & 0x7f) | usize::from(bytes[at + 2]) << 7);
        [at..entry + entry_bytes as usize, at + 3..row_end, at + 4..row_end]
    });
    let covered = places.filter_map(|place| bytes.get(place));
    covered
        .flat_map(|covered| {
            drive_keys.iter().filter_map(|veil| DriveKey(*veil).decrypt(key, covered))
        })
        .collect()
}

/// The [`KEYS`] that `wrapping` decrypts on the drive.
fn opened_by(wrapping: &[u8; 32], drive: &Path) -> BTreeSet<&'static str> {
    let cipher = LessSafeKey::new(UnboundKey::new(&AES_256_GCM, wrapping).expect("a key"));
    let mut texts = vec![bytes_of(drive)];
    for key in encrypted_keys() {
        texts.extend(lifted(&texts[0], &key));
    }
    let is_other = |byte: &u8| !byte.is_ascii_alphanumeric() && !b"+/".contains(byte);
    let words = texts.iter().flat_map(|text| text.split(is_other));
    let wrapped =
        words.flat_map(|word| word.windows(80)).filter_map(|word| BASE64.decode(word).ok());
    let opens = |wrapped: &[u8], what: &str| {
        let nonce = Nonce::try_assume_unique_for_key(&wrapped[..12]).expect("12 bytes");
        cipher.open_in_place(nonce, Aad::from(what), &mut wrapped[12..].to_vec()).is_ok()
    };
    wrapped.filter_map(|wrapped| KEYS.into_iter().find(|what| opens(&wrapped, what))).collect()
}

/// Stores a user, and an object if there is a master key. Then restarts with `change` while a drive is
/// offline, and with `after` once it is back.
fn check(former: &[u8; 32], before: &Variables, change: &Variables, after: &Variables) {
    let mut cluster = Cluster::new(server_program!(), 1).polling(Duration::from_millis(100), 1800);
    let (place, client) = (cluster.path(""), cluster.client(0));
    let encrypts = before.iter().any(|(name, _)| *name == "MINIO_KMS_SECRET_KEY");
    serve(&mut cluster, before);
    let user =
        encrypt_admin_body(SECRET, br#"{"secretKey":"the secret of alice","status":"enabled"}"#);
    client.put("/minio/admin/v3/add-user?accessKey=alice", &user);
    if encrypts {
        client.put("/bucket", &[]);
        let encrypted = [("x-amz-server-side-encryption", "AES256")];
        assert_eq!(client.ask("PUT", "/bucket/object", &encrypted, b"content").status, 200);
    }
    cluster.stop(0);
    for drive in DRIVES {
        let opened = opened_by(former, &place.join(drive));
        assert_eq!(opened.len(), 1 + usize::from(encrypts), "{drive} gives {opened:?}");
    }

    fs::rename(place.join("d4"), place.join("away")).expect("a drive");
    // A file at its path keeps the server from formatting a replacement.
    File::create(place.join("d4")).expect("a file");
    serve(&mut cluster, change);
    cluster.await_line(0, &["user secrets were re-encrypted"]);
    if encrypts {
        cluster.await_line(0, &["key-encryption key rewrapped"]);
    }
    cluster.stop(0);
    fs::remove_file(place.join("d4")).expect("a file");
    fs::rename(place.join("away"), place.join("d4")).expect("a drive");

    serve(&mut cluster, after);
    let is_clean = |drive: &&str| opened_by(former, &place.join(drive)).is_empty();
    cluster.wait_until("no drive has what the former key opens", || DRIVES.iter().all(is_clean));
    cluster.stop(0);
    assert!(DRIVES.iter().all(is_clean), "at rest as well");
    if encrypts {
        serve(&mut cluster, after);
        assert_eq!(client.get("/bucket/object"), b"content");
        cluster.stop(0);
    }
}

#[test]
fn former_root_credentials_decrypt_nothing_on_any_drive() {
    let new = ("BASALT_ROOT_PASSWORD", "another good secret");
    let change = [new, ("BASALT_ROOT_USER_OLD", USER), ("BASALT_ROOT_PASSWORD_OLD", SECRET)];
    check(
        &WrappingKeys::derive(USER, SECRET),
        &[("BASALT_ROOT_PASSWORD", SECRET)],
        &change,
        &[new],
    );
}

#[test]
fn a_former_master_key_decrypts_nothing_on_any_drive() {
    let (root, new) = (("BASALT_ROOT_PASSWORD", SECRET), ("MINIO_KMS_SECRET_KEY", KEY));
    let change = [root, new, ("BASALT_KMS_SECRET_KEY_OLD", FORMER_KEY)];
    check(&[1; 32], &[root, ("MINIO_KMS_SECRET_KEY", FORMER_KEY)], &change, &[root, new]);
}
