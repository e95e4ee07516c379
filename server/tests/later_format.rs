//! Tests that the binary reports drives of a later format and does not modify them.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use basalt_engine::checksum::crc64;
use basalt_engine::superblock::COPIES;
use basalt_harness::{Cluster, ROOT, server_program};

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
fn drives_of_a_later_release_are_left_unchanged() {
    let mut cluster = Cluster::new(server_program!(), 1);
    let files = [1, 2, 3, 4].map(|number| cluster.path(&format!("d{number}/basalt.data")));
    let written = || files.each_ref().map(|file| fs::metadata(file).unwrap().modified().unwrap());
    let mut serve = || {
        cluster.start(&["d{1...4}"]);
        cluster.stop(0)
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
    check(cluster.refused_start(&["--allow-buffered", "d{1...4}"], &ROOT).1);
    check(cluster.refusal(&["inspect", "d1"], &[]).1);
    assert!(cluster.refusal(&["replace", "d1"], &[]).1.contains("already contains a drive"));
    assert_eq!(written(), before);
}
