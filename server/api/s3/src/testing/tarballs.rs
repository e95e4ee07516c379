//! Builds tarballs.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;

/// What Go's `s2.NewWriter` makes of a tar with a file `s2.txt` that says "packed by S2" ten times.
const BY_GO: &str = "\
    ff06000053327354774f006b0000630cac9280101873322e74787400110115004d1830303030363434050808\
    3030301500080c30323032150c09201837303234002030c26a00ca05001875737461720030116c1500551105\
    150083307061636b65642062792053320a110d15006511cd15003b110419002704";

/// A tar of these entries: kind, name and content.
pub fn tar(entries: &[(u8, &str, &[u8])]) -> Vec<u8> {
    let mut tar = Vec::new();
    for (kind, name, content) in entries {
        let mut block = [0; 512];
        block[..name.len()].copy_from_slice(name.as_bytes());
        block[124..135].copy_from_slice(format!("{:011o}", content.len()).as_bytes());
        block[148..156].fill(b' ');
        block[156] = *kind;
        block[257..265].copy_from_slice(b"ustar\x0000");
        let sum: u32 = block.iter().map(|&byte| u32::from(byte)).sum();
        block[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
        tar.extend_from_slice(&block);
        tar.extend_from_slice(content);
        tar.resize(tar.len().next_multiple_of(512), 0);
    }
    tar.resize(tar.len() + 1024, 0);
    tar
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).expect("memory takes it");
    encoder.finish().expect("memory takes it")
}

pub fn by_go() -> Vec<u8> {
    let digits = BY_GO.as_bytes().chunks(2).map(|two| std::str::from_utf8(two).expect("digits"));
    digits.map(|two| u8::from_str_radix(two, 16).expect("hexadecimal")).collect()
}
