//! Tests that the binary reports drives of a later format and does not modify them.

mod process;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use basalt_engine::checksum::crc64;
use basalt_engine::superblock::COPIES;
use process::{Running, free_ports, refusal};

const ROOT: [(&str, &str); 2] =
    [("MINIO_ROOT_USER", "operator"), ("MINIO_ROOT_PASSWORD", "a good secret")];

/// Gives the first `copies` of a superblock format 99, and nothing else that is known here.
fn bring_forward(data_file: &Path, copies: usize) {
    let mut block = [0x55; 4096];
    block[..10].copy_from_slice(b"BsltSupr\x63\0");
    let crc = crc64(&block[..4088]);
    block[4088..].copy_from_slice(&crc.to_le_bytes());
    let file = File::options().write(true).open(data_file).expect("a drive");
    for at in &COPIES[..copies] {
        file.write_all_at(&block, at.0 * 4096).expect("it is written");
    }
    file.sync_all().expect("it is durable");
}

#[test]
fn drives_of_a_later_release_are_left_as_they_are() {
    let place = tempfile::tempdir().unwrap();
    let place = place.path();
    let address = format!("127.0.0.1:{}", free_ports::<1>()[0]);
    let arguments = ["--address", &address, "d{1...4}"];
    let files = [1, 2, 3, 4].map(|number| place.join(format!("d{number}/basalt.data")));
    let written = || files.each_ref().map(|file| fs::metadata(file).unwrap().modified().unwrap());
    let serve = || {
        let mut server =
            Running::begin(place, &arguments, &ROOT, File::create(place.join("log")).unwrap());
        server.await_serving();
        server.stop();
        fs::read_to_string(place.join("log")).unwrap()
    };
    let check = |said: String| {
        assert!(said.contains("written by a later release, in format 99"), "{said}");
        assert!(!said.to_lowercase().contains("empty"), "{said}");
    };
    serve();

    // The other copies would outvote this one, and repair it.
    bring_forward(&files[0], 1);
    let before = written();
    check(serve());
    assert_eq!(written()[0], before[0]);

    files.iter().for_each(|file| bring_forward(file, 4));
    let before = written();
    check(refusal(place, &[&["server", "--allow-buffered"], &arguments[..]].concat(), &ROOT).1);
    check(refusal(place, &["inspect", "d1"], &[]).1);
    assert!(refusal(place, &["replace", "d1"], &[]).1.contains("already contains a drive"));
    assert_eq!(written(), before);
}
