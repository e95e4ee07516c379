//! Object versions: their names in the API and on drives, and their description in records. See
//! `docs/internals/protocol.md`, "Versions".
//!
//! A noncurrent version is stored under an archive key on the same set as the object's key. Its
//! slot (s, 1) is by definition the record decided in slot s of the object's key. A key's versions
//! all belong to the generation of its head; archive keys of other generations are ignored.

use basalt_engine::generation::is_bridge;
use basalt_engine::record::{ExternalVersionId, Kind, Lineage, Record};
use basalt_engine::request::Certificate;
use basalt_engine::units::{Key, Keyspace, OperationId, Slot, VersionId};
use basalt_net::reader::Head;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Names one version of a key towards clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionName {
    /// The version that was written while none got an id.
    Null,
    Id {
        /// In which the version was first decided: here, or in the deployment that it came from.
        slot: Slot,
        version: VersionId,
    },
    /// An id as other stores make them.
    Foreign(ExternalVersionId),
}

/// Bytes of an id before it becomes text.
const ID_BYTES: usize = 24;

impl VersionName {
    /// The version that `text` names; `None` if it can be no name.
    pub fn parse(text: &str) -> Option<Self> {
        if text == "null" {
            return Some(Self::Null);
        }
        let decoded =
            BASE64.decode(text).ok().and_then(|bytes| <[u8; ID_BYTES]>::try_from(bytes).ok());
        let Some(bytes) = decoded else {
            return ExternalVersionId::new(text.as_bytes())
                .filter(|_| is_of_elsewhere(text))
                .map(Self::Foreign);
        };
        let mut bytes = &bytes[..];
        let slot = Slot { generation: bytes.get_u32(), sequence: bytes.get_u32() };
        Some(Self::Id { slot, version: VersionId(bytes.get_u128()) })
    }
}

pub fn is_uuid(text: &str) -> bool {
    let groups: Vec<&str> = text.split('-').collect();
    let lengths: Vec<usize> = groups.iter().map(|group| group.len()).collect();
    let digits = groups.concat();
    lengths == [8, 4, 4, 4, 12] && digits.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Whether it has the form of S3's own names (32 letters, digits, dots, dashes and underscores) or is a ULID or a UUID.
fn is_of_elsewhere(text: &str) -> bool {
    let in_ulid =
        |byte: u8| (byte.is_ascii_digit() || byte.is_ascii_uppercase()) && !b"ILOU".contains(&byte);
    let of_s3 = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    match text.len() {
        26 => text.bytes().all(in_ulid),
        32 => text.bytes().all(of_s3),
        _ => is_uuid(text),
    }
}

impl std::fmt::Display for VersionName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (slot, version) = match self {
            Self::Null => return f.write_str("null"),
            Self::Foreign(id) => return f.write_str(id.as_str()),
            Self::Id { slot, version } => (slot, version),
        };
        let mut bytes = Vec::with_capacity(ID_BYTES);
        bytes.put_u32(slot.generation);
        bytes.put_u32(slot.sequence);
        bytes.put_u128(version.0);
        f.write_str(&BASE64.encode(bytes))
    }
}

/// Identifies a version of a key on the drives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VersionSelector {
    Null,
    /// The one that was first decided in this slot.
    Of(Slot),
}

impl VersionSelector {
    /// The version that `record`, decided in `slot` of its object's key, creates or updates.
    pub fn of(slot: Slot, record: &Record) -> Self {
        match is_null(record) {
            true => Self::Null,
            false => Self::Of(record.lineage().and_then(|lineage| lineage.origin).unwrap_or(slot)),
        }
    }

    pub fn name(self, record: &Record) -> VersionName {
        match self {
            Self::Null => VersionName::Null,
            Self::Of(slot) => {
                let given =
                    record.extension().external_id.and_then(|id| VersionName::parse(id.as_str()));
                given.unwrap_or(VersionName::Id { slot, version: record.version() })
            }
        }
    }

    /// The lineage of a record that updates the version.
    pub fn after_update(self, lineage: Lineage) -> Lineage {
        let origin = match self {
            Self::Null => None,
            Self::Of(slot) => Some(slot),
        };
        Lineage { keeps_predecessor: false, origin, ..lineage }
    }

    /// The key under which the version is archived, for the object's key `object`, whose head is of `generation`. No
    /// name of an object holds a zero byte, so archives are in order of objects; within a generation the null version
    /// comes first, then the newest.
    pub fn archive(self, object: &Key, generation: u32) -> Key {
        let mut name = BytesMut::from(archives_of(object).name());
        match self {
            Self::Null if generation <= 1 => name.put_u64(0),
            Self::Null => {
                name.put_u32(!generation);
                name.put_u32(0);
            }
            Self::Of(slot) => {
                name.put_u32(!slot.generation);
                name.put_u32(!slot.sequence);
            }
        }
        Key::new(Keyspace::Versions, object.bucket(), &name)
    }
}

/// What the keys of all archives of the key `object` begin with.
pub fn archives_of(object: &Key) -> Key {
    Key::new(Keyspace::Versions, object.bucket(), &[object.name(), &[0]].concat())
}

/// The object key and version that an archive key belongs to.
pub fn archived_in(archive: &Key) -> Option<(Key, VersionSelector)> {
    let name = archive.name();
    let end = name.iter().position(|byte| *byte == 0)?;
    let bytes: [u8; 8] = name[end + 1..].try_into().ok()?;
    let mut bytes = &bytes[..];
    let (generation, sequence) = (bytes.get_u32(), bytes.get_u32());
    let which = match (generation, sequence) {
        (_, 0) => VersionSelector::Null,
        _ => VersionSelector::Of(Slot { generation: !generation, sequence: !sequence }),
    };
    Some((Key::new(Keyspace::Objects, archive.bucket(), &name[..end]), which))
}

/// The generation of the version that an archive's key stands for.
pub fn generation_of(archive: &Key) -> u32 {
    match archive.name().last_chunk::<8>().map(|bytes| bytes.as_slice().get_u32()) {
        None | Some(0) => 1,
        Some(inverted) => !inverted,
    }
}

/// Whether archives may name payload of a key with that head. Where the log has moved away and its end is purged, they
/// may still be sealed here.
pub fn may_have_archives(head: Option<&Head>) -> bool {
    head.is_none_or(|(_, record)| record.lineage().is_some() || is_bridge(record))
}

/// The slot of an archive that holds what was decided in `slot` of the object's key.
pub fn archive_slot(slot: Slot) -> Slot {
    Slot::first(slot.sequence)
}

/// Whether a version has no id: it was written while none got one.
pub fn is_null(record: &Record) -> bool {
    record.lineage().is_none_or(|lineage| lineage.is_null)
}

/// Whether the key with this head may have versions whose ids do not encode their slots.
pub fn has_external_ids(head: &Record) -> bool {
    head.lineage().is_some_and(|lineage| lineage.has_external_ids)
}

/// Whether what `head` says has to be archived before a new version comes into the next slot. A
/// tombstone without a lineage stands for the null version that it ended: it is archived so that
/// nobody finds an older one.
pub fn must_be_kept(head: &Record, own_is_null: bool) -> bool {
    match head.kind() {
        Kind::Data | Kind::Lost | Kind::Marker => !(own_is_null && is_null(head)),
        Kind::Tombstone => head.lineage().is_none() && !own_is_null && !is_bridge(head),
        Kind::Relocated | Kind::Removed | Kind::Moved => false,
    }
}

/// What a record of kind `Removed` says.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Removal {
    pub which: VersionSelector,
    /// What the tombstone in the archive of the removed version follows.
    pub at: Certificate,
    /// The version that is current now.
    pub current: Option<VersionSelector>,
}

const HAS_CURRENT: u8 = 1;
const IS_NULL: u8 = 2;
const CURRENT_IS_NULL: u8 = 4;

impl Removal {
    /// The removal of the version at the head of its key.
    pub fn of_head((slot, record): &Head, current: Option<VersionSelector>) -> Self {
        let at = Certificate { slot: archive_slot(*slot), operation: record.operation() };
        Self { which: VersionSelector::of(*slot, record), at, current }
    }

    pub fn encode(self) -> Bytes {
        let slot = |which: Option<VersionSelector>| match which {
            Some(VersionSelector::Of(slot)) => slot,
            Some(VersionSelector::Null) | None => Slot::default(),
        };
        let is_null = |which, flag| if which == Some(VersionSelector::Null) { flag } else { 0 };
        let flags = is_null(Some(self.which), IS_NULL)
            | is_null(self.current, CURRENT_IS_NULL)
            | if self.current.is_some() { HAS_CURRENT } else { 0 };
        let mut out = BytesMut::new();
        out.put_u8(flags);
        for slot in [slot(Some(self.which)), self.at.slot] {
            out.put_u32_le(slot.generation);
            out.put_u32_le(slot.sequence);
        }
        out.put_u128_le(self.at.operation.0);
        let current = slot(self.current);
        out.put_u32_le(current.generation);
        out.put_u32_le(current.sequence);
        out.freeze()
    }

    /// `None` if the record is of another kind, or of none that is known here.
    pub fn of(record: &Record) -> Option<Self> {
        let mut bytes = record.metadata();
        if record.kind() != Kind::Removed || bytes.remaining() != 41 {
            return None;
        }
        let flags = bytes.get_u8();
        let slot = |bytes: &mut Bytes| Slot {
            generation: bytes.get_u32_le(),
            sequence: bytes.get_u32_le(),
        };
        let which = |slot, flag| {
            if flags & flag != 0 { VersionSelector::Null } else { VersionSelector::Of(slot) }
        };
        let removed = which(slot(&mut bytes), IS_NULL);
        let slot_at = slot(&mut bytes);
        let at = Certificate { slot: slot_at, operation: OperationId(bytes.get_u128_le()) };
        let current = which(slot(&mut bytes), CURRENT_IS_NULL);
        let current = (flags & HAS_CURRENT != 0).then_some(current);
        Some(Self { which: removed, at, current })
    }
}

#[cfg(test)]
mod tests {
    use basalt_engine::units::Incarnation;

    use super::*;

    const SLOT: Slot = Slot { generation: 1, sequence: 258 };

    fn object(name: &str) -> Key {
        Key::new(Keyspace::Objects, Incarnation(3), name.as_bytes())
    }

    #[test]
    fn version_ids_are_parsed_and_malformed_ones_refused() {
        let id = VersionName::Id { slot: SLOT, version: VersionId(7 << 90 | 1) };
        assert_eq!(VersionName::parse(&id.to_string()), Some(id));
        assert_eq!(id.to_string().len(), 32);
        assert_eq!(VersionName::parse("null"), Some(VersionName::Null));
        for text in ["", "x", "NULL", &"a".repeat(31), &"a".repeat(33), &"=".repeat(32)] {
            assert_eq!(VersionName::parse(text), None, "{text}");
        }
    }

    #[test]
    fn version_keys_sort_by_object_and_then_newest_first() {
        let at = |sequence| VersionSelector::Of(Slot { generation: 1, sequence });
        let names = ["a", "a\u{1}", "a!", "ab"];
        let versions = [VersionSelector::Null, at(300), at(2), at(1)];
        let all: Vec<(Key, VersionSelector)> = names
            .iter()
            .flat_map(|name| versions.iter().map(|version| (object(name), *version)))
            .collect();
        let keys: Vec<Key> = all.iter().map(|(object, which)| which.archive(object, 1)).collect();
        assert!(keys.is_sorted());
        for (key, expected) in keys.iter().zip(all) {
            assert!(key.as_bytes().starts_with(archives_of(&expected.0).as_bytes()));
            assert_eq!(archived_in(key), Some(expected));
        }
        assert_eq!(archived_in(&object("a")), None);
    }

    #[test]
    fn each_generation_has_a_null_version_of_its_own() {
        for generation in [1, 3, 70_001] {
            let versions =
                [VersionSelector::Null, VersionSelector::Of(Slot { generation, sequence: 9 })];
            let keys = versions.map(|which| which.archive(&object("a"), generation));
            assert!(keys.is_sorted());
            for (key, which) in keys.iter().zip(versions) {
                assert_eq!(archived_in(key), Some((object("a"), which)));
                assert_eq!(generation_of(key), generation);
            }
        }
    }

    #[test]
    fn a_removal_record_survives_encoding_and_decoding() {
        let at = Certificate { slot: archive_slot(SLOT), operation: OperationId(5 << 100) };
        for which in [VersionSelector::Null, VersionSelector::Of(SLOT)] {
            for current in [None, Some(VersionSelector::Null), Some(VersionSelector::Of(SLOT))] {
                let removal = Removal { which, at, current };
                let record = crate::register::records::blank(Kind::Removed, OperationId(1), 0)
                    .with_metadata(removal.encode());
                assert_eq!(Removal::of(&record), Some(removal));
            }
        }
    }
}
