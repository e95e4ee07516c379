//! Names the metadata files that this catalog writes, and recognises those of other catalogs. This
//! code does no I/O.
//!
//! The last group of the UUID in a file's name is a checksum of the rest, the table and the author.

use basalt_encoding::hex::hex_into;
use sha2::{Digest, Sha256};

const CHECKSUM_BYTES: usize = 6;
/// The author of a commit that only expires snapshots. It is the same on all sites, because such a
/// commit has nothing that another site must keep.
pub(crate) const MAINTENANCE: &str = "maintenance";

/// The name of a metadata file, without its extensions. `author` is the ID of a catalog, or
/// [`MAINTENANCE`].
pub(crate) fn file_stem(author: &str, table_uuid: &str, number: u64, random_uuid: &str) -> String {
    let random = random_uuid.rsplit_once('-').map_or("", |(start, _)| start);
    signed(author, table_uuid, &format!("{number:05}-{random}"))
}

fn signed(author: &str, table_uuid: &str, start: &str) -> String {
    let digest = Sha256::digest(format!("{author} {} {start}", table_uuid.to_ascii_lowercase()));
    let mut stem = format!("{start}-");
    hex_into(&digest[..CHECKSUM_BYTES], &mut stem);
    stem
}

/// Whether this catalog, or the table maintenance of any, has written the metadata file for the table.
pub(crate) fn is_signed(file: &str, catalog: &str, table_uuid: &str) -> bool {
    let stem = file.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or_default();
    stem.rsplit_once('-').is_some_and(|(start, _)| {
        [catalog, MAINTENANCE].iter().any(|author| signed(author, table_uuid, start) == stem)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_signed_only_for_its_author_and_table() {
        let random = "0b9f3a52-7c1e-4d6a-8f20-5e4d3c2b1a09";
        let file =
            |author| format!("t/metadata/{}.gz.metadata.json", file_stem(author, "A", 7, random));
        assert!(is_signed(&file("one"), "one", "a") && is_signed(&file(MAINTENANCE), "one", "a"));
        assert!(!is_signed(&file("two"), "one", "a") && !is_signed(&file("one"), "one", "b"));
        assert!(!is_signed(&format!("t/00007-{random}.metadata.json"), "one", "a"));
    }
}
