//! Checks test-vectors.md, and the numbers in docs/internals/format.md and object-format.md, against
//! the encoders and decoders, by reading the pages themselves.

mod fuzz;
mod index;

use std::fmt::Debug;

use bytes::{BufMut, Bytes, BytesMut};

use crate::acceptor::KeyState;
use crate::buffer::Buffer;
use crate::checkpoint::format1::{Manifest, Run};
use crate::checksum::{RunChecksums, seal_run, small_shard};
use crate::drive_key::{DriveKey, DriveKeys, encrypted_keys};
use crate::format::{
    Entry, Extent, FrameKind, FrameOwner, Origin, StoredLocation, decode_frame_header,
    encode_frame, frame_body,
};
use crate::record::{Etag, Fields, Kind, Layout, Lineage, PayloadForm, Record};
use crate::request::{Certificate, Member, SetMap};
use crate::superblock::{ManifestLocation, Regions, Root, SetCount, Superblock};
use crate::units::{
    Ballot, BlockCount, BlockIndex, DeploymentId, DriveId, Epoch, Incarnation, Key, Keyspace,
    OperationId, PayloadId, SET_DRIVES_MAX, SetIndex, Slot, VersionId,
};

const PAGES: [&str; 3] = [
    concat!(env!("CARGO_MANIFEST_DIR"), "/test-vectors.md"),
    concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/format.md"),
    concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/object-format.md"),
];
const OWNER: FrameOwner = FrameOwner { drive: DriveId(7), salt: 0x5a17, has_parity: false };
const OPERATION: OperationId = OperationId(0x0b);
const PAYLOAD: PayloadId = PayloadId(0x0c);

/// The text of all pages.
fn page() -> String {
    PAGES.map(|path| std::fs::read_to_string(path).expect("the page")).concat()
}

/// The bytes of the example called `name`: each line has the place of its first byte, and up to sixteen bytes.
/// Lines of zeros are left out.
fn documented(name: &str, length: usize) -> Vec<u8> {
    let page = page();
    let (_, after) = page.split_once(&format!("```{name}\n")).unwrap_or_default();
    let (example, _) = after.split_once("```").unwrap_or_default();
    let mut bytes = vec![0; length];
    for line in example.lines() {
        let (place, line) = line.split_once(": ").expect("a place and bytes");
        let place: usize = place.trim().parse().expect("a place");
        for (at, byte) in (place..).zip(line.split(' ')) {
            bytes[at] = u8::from_str_radix(byte, 16).expect("hexadecimal");
        }
    }
    bytes
}

/// Compares a documented example with the encoder's output, and returns the documented bytes.
fn check(name: &str, written: &[u8]) -> Bytes {
    let lines = written.chunks(16).zip((0..).step_by(16));
    let lines = lines.filter(|(line, place)| *place == 0 || line.iter().any(|byte| *byte != 0));
    let lines = lines.map(|(line, place)| {
        let bytes: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{place:4}: {}", bytes.join(" "))
    });
    let lines: Vec<String> = lines.collect();
    let documented = documented(name, written.len());
    assert!(
        documented == written,
        "test-vectors.md should show:\n```{name}\n{}\n```",
        lines.join("\n")
    );
    documented.into()
}

/// Compares the documented values of a stored number, such as `1 data, 2 tombstone`, with the names in the code.
fn check_numbers<T: Debug>(of: &str, last: u8, named: impl Fn(u8) -> Option<T>) {
    let names = (0..=last).filter_map(|number| {
        Some(format!("{number} {}", format!("{:?}", named(number)?).to_lowercase()))
    });
    let text = format!("{of}: {}", names.collect::<Vec<_>>().join(", "));
    assert!(page().contains(&text), "format.md or object-format.md should say: {text}");
}

fn key() -> Key {
    Key::new(Keyspace::Objects, Incarnation(0x0a), b"a/b")
}

fn map() -> SetMap {
    let drives = [7, 8].map(|drive| Member { drive: DriveId(drive), voting: drive == 7 });
    SetMap { epoch: Epoch(3), generation: 0, drives: drives.to_vec() }
}

fn extent(start: u64, length: u64) -> Extent {
    Extent { start: BlockIndex(start), length: BlockCount(length) }
}

fn record() -> Record {
    let mut order = [0; SET_DRIVES_MAX];
    order[..4].copy_from_slice(&[2, 3, 0, 1]);
    Record::encode(&Fields {
        operation: OPERATION,
        version: VersionId(0x0d),
        kind: Kind::Data,
        class: 1,
        incarnation: Incarnation(0x0a),
        lineage: Some(Lineage {
            is_null: false,
            keeps_predecessor: true,
            has_external_ids: false,
            origin: Some(Slot { generation: 1, sequence: 2 }),
        }),
        modified_ms: 1_800_000_000_000,
        size: 100_000,
        etag: Etag { md5: [0xee; 16], parts: 2 },
        form: PayloadForm::Inline,
        payloads: vec![Layout {
            payload: PAYLOAD,
            bytes: 100_000,
            codec: 1,
            data_shards: 2,
            parity_shards: 2,
            unit_bytes: 128 << 10,
            original_bytes: 0,
            set: 1,
            part: 5,
            order,
        }],
        checksums: Bytes::from_static(b"checksums"),
        metadata: Bytes::from_static(b"metadata"),
        extension: Default::default(),
    })
}

fn veiled_entry() -> Entry {
    let ([key, _], mut covered) = (encrypted_keys(), Vec::new());
    DriveKey([0x7e; 32]).encrypt(&key, b"state", &mut covered);
    Entry::KeyVeiled { key, covered: covered.into() }
}

#[test]
fn the_superblock() {
    let superblock = Superblock {
        format: 1,
        sequence: 9,
        drive: OWNER.drive,
        deployment: DeploymentId(5),
        set: SetIndex(1),
        position: 2,
        sets: SetCount::new(1, 2),
        forming: true,
        provisional: false,
        salt: OWNER.salt,
        drive_keys: DriveKeys::default(),
        regions: Regions {
            journal: extent(256, 8192),
            segments_start: BlockIndex(8448),
            segment_length: BlockCount(16384),
        },
        life: 4,
        root: Root {
            manifest: Some(ManifestLocation {
                checkpoint: 6,
                extent: extent(8500, 1),
                body_crc: 0x1122_3344_5566_7788,
            }),
            manifest_copy: None,
            journal_at: BlockIndex(300),
            journal_sequence: 77,
        },
        scrub_at: 0x99,
        files: Default::default(),
        map: map(),
    };
    let shown = check("superblock", &superblock.encode(1));
    assert_eq!(Superblock::decode(&shown, 1), Some(superblock.clone()));
    let drive_keys =
        DriveKeys { present: Some(DriveKey([1; 32])), previous: Some(DriveKey([2; 32])) };
    let veiled = Superblock { format: 3, drive_keys, ..superblock }.encode(1);
    assert_eq!((&veiled[464..496], &veiled[496..528]), (&[1; 32][..], &[2; 32][..]));
    assert!(page().contains("| 464..496, 496..528 |"));
}

#[test]
fn each_kind_of_entry() {
    let origin = || Origin { key: key(), operation: OPERATION, life: 4 };
    let small = Bytes::from_static(b"small");
    let entries = [
        ("start", Entry::Start { life: 4 }),
        ("key-set", Entry::KeySet { key: key(), state: Bytes::from_static(b"state") }),
        (
            "certified",
            Entry::Certified {
                key: key(),
                certificate: Certificate {
                    slot: Slot { generation: 1, sequence: 2 },
                    operation: OPERATION,
                },
                settled: true,
            },
        ),
        (
            "placed-in-runs",
            Entry::Placed {
                payload: PAYLOAD,
                origin: origin(),
                stored: StoredLocation::Runs {
                    data_blocks: 25,
                    extents: [extent(8600, 26)].into(),
                },
            },
        ),
        (
            "placed-packed",
            Entry::Placed {
                payload: PAYLOAD,
                origin: origin(),
                stored: StoredLocation::Packed {
                    is_mirrored: false,
                    checksum: 0x88,
                    at: BlockIndex(8700),
                    offset: 9,
                    bytes: 5,
                },
            },
        ),
        (
            "small",
            Entry::Small {
                payload: PAYLOAD,
                origin: origin(),
                checksum: small_shard(PAYLOAD, 1, &small),
                bytes: small,
            },
        ),
        ("freed", Entry::Freed { payload: PAYLOAD }),
        ("bucket-closed", Entry::BucketClosed { incarnation: Incarnation(0x0a) }),
        ("bucket-reopened", Entry::BucketReopened { incarnation: Incarnation(0x0a) }),
        ("map", Entry::Map(map())),
        ("mark", Entry::Mark),
        ("key-veiled", veiled_entry()),
    ];
    for (name, entry) in entries {
        let mut written = BytesMut::new();
        entry.encode_into(&mut written);
        written.put_slice(entry.trailing().map_or(&[], |bytes| bytes));
        assert_eq!(Entry::decode(&mut &check(name, &written)[..]), Ok(entry));
    }
}

#[test]
fn the_keyspaces() {
    check_numbers("keyspace (1", 4, |number| {
        let spaces = [
            Keyspace::System,
            Keyspace::Objects,
            Keyspace::Uploads,
            Keyspace::Parts,
            Keyspace::Versions,
        ];
        spaces.into_iter().find(|space| *space as u8 == number)
    });
}

#[test]
fn a_batch_of_the_journal() {
    let mut body = BytesMut::new();
    for entry in [Entry::Start { life: 4 }, Entry::Mark] {
        entry.encode_into(&mut body);
    }
    let at = BlockIndex(300);
    let written = encode_frame(OWNER, FrameKind::Batch, at, 77, 0, [&body[..]].into_iter());
    let shown = check("batch", &written);
    let header = decode_frame_header(OWNER, FrameKind::Batch, at, &shown).expect("a header");
    assert_eq!((header.sequence, frame_body(OWNER, &header, &shown)), (77, Some(&body[..])));
}

#[test]
fn a_checkpoint_of_format_1() {
    let mut page = BytesMut::new();
    Entry::Freed { payload: PAYLOAD }.encode_into(&mut page);
    let place = extent(8499, 1);
    let written =
        encode_frame(OWNER, FrameKind::RunPage, place.start, 6, 1, [&page[..]].into_iter());
    let shown = check("page", &written);
    let header = decode_frame_header(OWNER, FrameKind::RunPage, place.start, &shown);
    let header = header.expect("a header");
    assert_eq!((header.sequence, header.page), (6, 1));
    let mut body = frame_body(OWNER, &header, &shown).expect("a body");
    assert_eq!(Entry::decode(&mut body), Ok(Entry::Freed { payload: PAYLOAD }));

    let base = Run { checkpoint: 5, pages: vec![extent(8497, 1), extent(8498, 1)] };
    let manifest =
        Manifest { checkpoint: 6, runs: vec![base, Run { checkpoint: 6, pages: vec![place] }] };
    let (at, body) = (BlockIndex(8500), manifest.encode().expect("it is short"));
    let written = encode_frame(OWNER, FrameKind::Manifest, at, 6, 0, [&body[..]].into_iter());
    let shown = check("manifest", &written);
    let header = decode_frame_header(OWNER, FrameKind::Manifest, at, &shown).expect("a header");
    let body = frame_body(OWNER, &header, &shown).expect("a body");
    assert_eq!(Manifest::decode(body), Ok(manifest));
}

fn state() -> KeyState {
    let (first, record) = (Slot::first(1), record());
    let mut state = KeyState::default();
    state.accept(first, Ballot::FAST, None, &record).expect("accepted");
    let certificate = Certificate { slot: first, operation: record.operation() };
    assert!(state.certify(certificate, true));
    let ballot = Ballot { round: 3, proposer: 0x44 };
    state.prepare(first.next(), ballot, Some(certificate)).expect("promised");
    state
}

#[test]
fn the_state_of_an_acceptor() {
    let state = state();
    let mut written = BytesMut::new();
    state.encode(&mut written);
    assert_eq!(KeyState::decode(&check("acceptor", &written)), Ok(state));
}

#[test]
fn a_record() {
    let record = record();
    assert_eq!(Record::decode(&check("record", record.bytes())), Ok(record));
    check_numbers("kind", 7, Kind::from_stored);
    let forms = [PayloadForm::None, PayloadForm::Inline, PayloadForm::Manifest];
    check_numbers("form of the payload section", 2, |number| {
        forms.into_iter().find(|form| *form as u8 == number)
    });
}

#[test]
fn a_record_with_an_extension() {
    use crate::record::{
        ExternalVersionId, ObjectLockState, PendingFlags, RecordExtension, Retention,
        RetentionMode, Transform,
    };
    let retention = Retention { mode: RetentionMode::Compliance, until_ms: 1_900_000_000_000 };
    let extension = RecordExtension {
        transform: Transform::Encrypted,
        wrapped_key: Bytes::from_static(b"wrapped"),
        external_id: ExternalVersionId::new(b"01G65Z755AFWAKHE12NY0CQ9FH"),
        protection: ObjectLockState { retention: Some(retention), is_held: true },
        pending: PendingFlags::REPLICATION.with(PendingFlags::EVENT),
    };
    let lineage = record().lineage().map(|lineage| Lineage { has_external_ids: true, ..lineage });
    let record = Record::encode(&Fields { extension, lineage, ..record().fields() });
    assert_eq!(Record::decode(&check("record-2", record.bytes())), Ok(record));
    check_numbers("transform of the payloads", 3, Transform::from_stored);
}

#[test]
fn a_checksum_block() {
    let mut run = Buffer::zeroed(BlockCount(3));
    run[4096..8192].fill(1);
    run[8192..].fill(2);
    seal_run(&mut run, PAYLOAD, 1, 3);
    let shown = check("checksums", &run[..4096]);
    let checksums = RunChecksums::parse_expected(&shown, PAYLOAD, 1, 3).expect("of this run");
    assert_eq!(checksums.verify(&run[4096..]), Ok(()));
}
