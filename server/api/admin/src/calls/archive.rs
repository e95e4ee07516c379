//! Reads and writes the zip archives of `mc admin cluster`. Input is untrusted, so reading is
//! bounded.

use std::io::{Cursor, Read, Write};

use basalt_encoding::admin::error::{AdminError, Reason};
use zip::write::SimpleFileOptions;
use zip::{ZipArchive, ZipWriter};

/// Of all documents together, unpacked.
pub(crate) const BYTES_MAX: u64 = 256 << 20;

/// Estimates of the memory for importing a file, a JSON value or XML tag, and an unpacked byte. They include the report.
const MEMORY_PER_FILE: u64 = 1024;
const MEMORY_PER_VALUE: u64 = 512;
const MEMORY_PER_BYTE: u64 = 6;

/// How an import parses the files of its archive.
#[derive(Clone, Copy)]
pub(crate) enum Parsing {
    AllAtOnce,
    OneByOne,
}

/// Estimates the memory that importing the files in `folder` needs, without keeping them. Returns `None` as soon as
/// that exceeds `limit`. A damaged archive counts up to the damage, which [`read`] reports.
pub(crate) fn memory_needed(
    archive: &[u8],
    folder: &str,
    parsing: Parsing,
    limit: u64,
) -> Option<u64> {
    let within_limit = |bytes: u64| (bytes <= limit).then_some(bytes);
    // Opening an archive allocates for each entry of its central directory.
    let files = archive.windows(4).filter(|bytes| bytes == b"PK\x01\x02").count() as u64;
    let mut held = within_limit(archive.len() as u64 + files * MEMORY_PER_FILE)?;
    let Ok(mut archive) = ZipArchive::new(Cursor::new(archive)) else { return Some(held) };
    let (mut buffer, mut largest) = (vec![0; 64 << 10], 0);
    for index in 0..archive.len() {
        let Ok(mut file) = archive.by_index(index) else { break };
        if !file.name().is_ok_and(|name| name.starts_with(folder)) {
            continue;
        }
        let mut parsed = 0;
        while let Ok(length @ 1..) = file.read(&mut buffer) {
            let starts_value = |byte: &&u8| matches!(byte, b',' | b'[' | b'{' | b'<');
            parsed +=
                buffer[..length].iter().filter(starts_value).count() as u64 * MEMORY_PER_VALUE;
            held += length as u64 * MEMORY_PER_BYTE;
            within_limit(held + parsed)?;
        }
        match parsing {
            Parsing::AllAtOnce => held += parsed,
            Parsing::OneByOne => largest = largest.max(parsed),
        }
    }
    within_limit(held + largest)
}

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
    fn oversized_or_damaged_archives_are_refused() {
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

    #[test]
    fn many_values_bytes_or_files_exceed_the_memory_limit() {
        let fits = |files: usize, text: Vec<u8>, parsing| {
            let archive = write((0..files).map(|number| (number.to_string(), text.clone())));
            memory_needed(&archive, "", parsing, 1 << 20).is_some()
        };
        assert!(fits(1, b"0,".repeat(1000), Parsing::AllAtOnce));
        assert!(!fits(3, b"0,".repeat(1000), Parsing::AllAtOnce));
        assert!(fits(3, b"0,".repeat(1000), Parsing::OneByOne));
        assert!(!fits(1, b"<a/>".repeat(3000), Parsing::OneByOne));
        assert!(!fits(1, vec![b' '; 1 << 20], Parsing::OneByOne));
        assert!(!fits(1024, Vec::new(), Parsing::OneByOne));
    }
}
