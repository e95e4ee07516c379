//! Parses tar header blocks, and the pax records and GNU long names that extend them.

use basalt_sets::error::SourceError;
use http::{HeaderMap, HeaderName, HeaderValue};
use tar_core::{EntryType, PAX_GNU_SPARSE, PAX_PATH, PAX_SIZE, PaxExtensions};

pub(super) const BLOCK_BYTES: usize = 512;
/// What MinIO's clients put before the name of a header that is the object's.
const HEADER_RECORD: &str = "minio.metadata.";
const VERSION_RECORD: &str = "minio.versionId";

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) name: Vec<u8>,
    pub(super) size: u64,
    pub(super) kind: Kind,
}

/// What follows the block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    File,
    Folder,
    /// POSIX's records of the next entry.
    Records,
    /// GNU's name of the next entry.
    LongName,
    /// What says nothing of an object: records of the whole tarball, the target of a link.
    OfOthers,
    /// Of a link or a device, which have no content whatever their size says.
    Nothing,
}

impl Header {
    pub(super) fn parse(block: &[u8; BLOCK_BYTES]) -> Result<Self, SourceError> {
        let header = tar_core::Header::from_bytes(block);
        header
            .verify_checksum()
            .map_err(|_| SourceError::Tarball("it is not a tar archive, or is corrupt"))?;
        let name = match header.prefix().filter(|prefix| !prefix.is_empty()) {
            Some(prefix) => [prefix, b"/", header.path_bytes()].concat(),
            None => header.path_bytes().to_vec(),
        };
        let raw = header.as_ustar();
        let kind = match header.entry_type() {
            // Old archives mark directories only by a trailing slash.
            EntryType::Regular if raw.typeflag == [0] && name.ends_with(b"/") => Kind::Folder,
            EntryType::Regular | EntryType::Continuous => Kind::File,
            EntryType::Directory => Kind::Folder,
            EntryType::XHeader => Kind::Records,
            EntryType::GnuLongName => Kind::LongName,
            EntryType::Link
            | EntryType::Symlink
            | EntryType::Char
            | EntryType::Block
            | EntryType::Fifo => Kind::Nothing,
            EntryType::GnuSparse => return Err(sparse()),
            _ => Kind::OfOthers,
        };
        // The library drops the upper bits of a base-256 size that is negative or exceeds 64 bits, and accepts a sign.
        let overflows = raw.size[0] >= 0x80 && raw.size[..4] != [0x80, 0, 0, 0];
        let has_sign = raw.size.trim_ascii_start().starts_with(b"+");
        let size = header.entry_size().ok().filter(|_| !overflows && !has_sign);
        Ok(Self {
            name,
            size: size.ok_or(SourceError::Tarball("an entry has an invalid size"))?,
            kind,
        })
    }
}

/// The attributes from the extension headers that precede an entry.
#[derive(Debug, Default)]
pub(super) struct ExtendedHeader {
    pub(super) name: Option<Vec<u8>>,
    pub(super) size: Option<u64>,
    /// Those that a PUT of the object alone would have.
    pub(super) headers: HeaderMap,
    /// The id of its version is chosen.
    pub(super) names_version: bool,
}

impl ExtendedHeader {
    pub(super) fn read(&mut self, kind: Kind, content: &[u8]) -> Result<(), SourceError> {
        if kind == Kind::LongName {
            self.name = content.split(|&byte| byte == 0).next().map(<[u8]>::to_vec);
            return Ok(());
        }
        let mut end = content.as_ptr();
        for record in PaxExtensions::new(content) {
            let record = record.map_err(|_| invalid())?;
            let name = record.key().map_err(|_| invalid())?;
            if name.starts_with(PAX_GNU_SPARSE) {
                return Err(sparse());
            }
            self.add(name, record.value_bytes()).ok_or_else(invalid)?;
            // A newline follows the value.
            end = record.value_bytes().as_ptr_range().end.wrapping_add(1);
        }
        // The iterator ends without an error at a length that is not a number.
        if end == content.as_ptr_range().end { Ok(()) } else { Err(invalid()) }
    }

    fn add(&mut self, name: &str, value: &[u8]) -> Option<()> {
        match name {
            PAX_PATH => self.name = Some(value.to_vec()),
            PAX_SIZE => self.size = Some(std::str::from_utf8(value).ok()?.parse().ok()?),
            VERSION_RECORD => self.names_version = true,
            _ => {
                if let Some(header) = name.strip_prefix(HEADER_RECORD) {
                    let header: HeaderName = header.parse().ok()?;
                    self.headers.insert(header, HeaderValue::from_bytes(value).ok()?);
                }
            }
        }
        Some(())
    }
}

fn invalid() -> SourceError {
    SourceError::Tarball("the extended header of an entry is malformed")
}

fn sparse() -> SourceError {
    SourceError::Tarball("it holds a sparse file; make it without --sparse")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_octal_or_base_256() {
        let size = |field: &[u8; 12]| {
            let mut header = tar_core::Header::new_ustar();
            header.as_ustar_mut().size = *field;
            header.set_checksum();
            Header::parse(header.as_bytes()).ok().map(|header| header.size)
        };
        assert_eq!(size(b"00000001750\0"), Some(1000));
        assert_eq!(size(b"   1750 \0\0\0\0"), Some(1000));
        assert_eq!(size(&[0; 12]), Some(0));
        assert_eq!(size(&[0x80, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 1]), Some((2 << 32) + 1));
        assert_eq!(size(&[0x80, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1]), None);
        assert_eq!(size(&[0xff; 12]), None);
        assert_eq!(size(b"00000000009\0"), None);
        assert_eq!(size(b"+0000000007\0"), None);
    }

    #[test]
    fn pax_records_give_name_size_and_metadata_or_are_refused() {
        let mut records = ExtendedHeader::default();
        let content = b"12 path=a\nb\n11 size=77\n13 mtime=1.5\n30 minio.metadata.X-Amz-Meta-A=";
        assert!(records.read(Kind::Records, content).is_err(), "the last one is cut off");
        assert_eq!((records.name, records.size), (Some(b"a\nb".to_vec()), Some(77)));
        for wrong in [
            &b"x"[..],
            b"5 a=b",
            b"3 a=b\n",
            b"99 a=b\n",
            b"6 a=b ",
            b"6 abc\n",
            b"6 a=b\nx",
            b"6 a=b\nx path=c\n",
        ] {
            assert!(ExtendedHeader::default().read(Kind::Records, wrong).is_err(), "{wrong:?}");
        }
        let mut records = ExtendedHeader::default();
        records.read(Kind::Records, b"33 minio.metadata.X-Amz-Meta-A=b\n").expect("reads");
        assert_eq!(records.headers["x-amz-meta-a"], "b");
    }
}
