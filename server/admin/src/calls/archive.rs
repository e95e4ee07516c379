//! Reads and writes the zip archives of `mc admin cluster`. Input is untrusted, so reading is
//! bounded.

use std::io::{Cursor, Read, Write};

use basalt_wire::admin::error::{AdminError, Reason};
use zip::write::SimpleFileOptions;
use zip::{ZipArchive, ZipWriter};

/// Of all documents together, unpacked.
pub(crate) const BYTES_MAX: u64 = 256 << 20;

/// The documents whose paths are `wanted`, in the order of the archive, with `bytes_max` in all.
pub fn read(
    archive: &[u8],
    wanted: impl Fn(&str) -> bool,
    bytes_max: u64,
) -> Result<Vec<(String, Vec<u8>)>, AdminError> {
    let mut archive = ZipArchive::new(Cursor::new(archive)).map_err(|error| strange(&error))?;
    let (mut documents, mut left) = (Vec::new(), bytes_max);
    for index in 0..archive.len() {
        let file = archive.by_index(index).map_err(|error| strange(&error))?;
        let path = file.name().map_err(|error| strange(&error))?.into_owned();
        if !file.is_file() || !wanted(&path) {
            continue;
        }
        let mut text = Vec::new();
        // One extra byte detects an exceeded limit.
        let read = file.take(left + 1).read_to_end(&mut text).map_err(|error| strange(&error))?;
        left = left.checked_sub(read as u64).ok_or_else(|| {
            AdminError::because(
                Reason::BodyTooLong,
                format!("the files in the archive exceed the limit of {bytes_max} bytes in total"),
            )
        })?;
        documents.push((path, text));
    }
    Ok(documents)
}

/// Paths must differ.
pub fn write(documents: impl IntoIterator<Item = (String, Vec<u8>)>) -> Vec<u8> {
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (path, document) in documents {
        let options = SimpleFileOptions::default().unix_permissions(0o600);
        archive.start_file(path, options).expect("in memory, by another name");
        archive.write_all(&document).expect("in memory");
    }
    archive.finish().expect("in memory").into_inner()
}

fn strange(error: &dyn std::error::Error) -> AdminError {
    AdminError::because(
        Reason::InvalidRequest,
        format!("the request body is not a valid zip archive: {error}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A known class: a small archive that unpacks to more than there is memory.
    #[test]
    fn no_archive_unpacks_without_end() {
        let bomb = write([("a".to_owned(), vec![b' '; 1 << 20]), ("b".to_owned(), vec![0])]);
        assert!(bomb.len() < 4_000);
        let refused = read(&bomb, |_| true, 1000).expect_err("too long");
        assert_eq!(refused.reason, Reason::BodyTooLong);
        assert!(read(&bomb, |_| true, (1 << 20) + 1).is_ok());
        assert!(read(&bomb, |_| true, 1 << 20).is_err_and(|it| it.message.contains("1048576")));
        assert_eq!(read(&bomb, |path| path == "b", 1), Ok(vec![("b".to_owned(), vec![0])]));
        assert!(read(&bomb[..bomb.len() / 2], |_| true, 1 << 30).is_err(), "cut");
        assert!(read(b"no zip", |_| true, 1 << 30).is_err());
    }
}
