//! Fuzzes peer frames and handshakes: each is parsed within its limits or rejected.

use basalt_encoding::fuzz::{FuzzRng, run};
use basalt_engine::buffer::{Buffer, SharedBuffer};
use basalt_engine::request::{Reply, Request, RunRead, SmallShard};
use basalt_engine::units::{
    BlockCount, DeploymentId, DriveIndex, Incarnation, Key, Keyspace, PayloadId, SetIndex,
};
use basalt_net::node::NodeIndex;
use basalt_net::wire::frame::{HEADER_BYTES, Header, Kind};
use basalt_net::wire::handshake::{
    Accepting, ChannelKind, Connecting, HELLO_BYTES, Identity, Secret, Versions,
};
use basalt_net::wire::message::{
    Body, Call, CallAnswer, PositionReport, PositionState, ReceivedReplies, ReceivedRequests,
    RequestBatch, VERSION, open_batches, open_call, open_call_answer, pack_answers, pack_batches,
    pack_call, pack_call_answer, pack_requests,
};
use bytes::Bytes;

fn bodies() -> Vec<Vec<u8>> {
    let key = Key::new(Keyspace::Objects, Incarnation(7), b"a/key");
    let payload = PayloadId(9);
    let buffer = SharedBuffer::from(Buffer::zeroed(BlockCount(2)));
    let digests = |ticket| {
        let digest =
            |drive| (DriveIndex(drive), Request::Digest { key: key.clone(), payload: drive == 1 });
        RequestBatch {
            ticket,
            set: SetIndex(0),
            requests: [0, 1, 2].map(digest).into(),
            may_wait: true,
        }
    };
    let batches = pack_batches(VERSION, vec![digests(1), digests(2)]);
    let requests = vec![
        (DriveIndex(0), Request::Digest { key: key.clone(), payload: true }),
        (DriveIndex(1), Request::StageWrite { payload, run: 1, buffer }),
        (DriveIndex(2), Request::DoubtShard { payload, key }),
        (DriveIndex(15), Request::Holds { payloads: vec![payload; 3] }),
    ];
    let shard = SmallShard { checksum: 5, bytes: Bytes::from_static(b"small") };
    let run = RunRead {
        buffer: Buffer::zeroed(BlockCount(2)),
        data_start_blocks: 0,
        checksums: vec![1, 2].into(),
        crcs: None,
    };
    let answers = vec![
        (1, DriveIndex(0), Reply::Run(run)),
        (2, DriveIndex(1), Reply::Small(shard)),
        (3, DriveIndex(2), Reply::Holds(vec![true, false])),
    ];
    let report = |state| PositionReport { set: SetIndex(0), position: DriveIndex(0), state };
    let reports =
        vec![report(PositionState::Blank), report(PositionState::Unusable("no".to_owned()))];
    let mark = Call::Mark { ticket: 3, deployment: DeploymentId(4), first: SetIndex(0) };
    let packed = [
        pack_requests(VERSION, 7, SetIndex(0), requests),
        batches,
        pack_answers(answers),
        pack_call(1, &mark),
        pack_call_answer(VERSION, 1, &CallAnswer::PositionReports(reports)),
    ];
    packed.into_iter().map(|packed| packed.body.to_vec()).collect()
}

fn aligned(bytes: &[u8]) -> Body {
    let mut body = Body::new();
    body.extend_from_slice(bytes);
    body
}

fn buffers(segments: &[BlockCount]) -> Vec<Buffer> {
    segments.iter().map(|length| Buffer::zeroed(*length)).collect()
}

#[test]
fn frames() {
    let bodies = bodies();
    let seeds: Vec<&[u8]> = bodies.iter().map(Vec::as_slice).collect();
    run("frames", |chance: &mut FuzzRng| {
        let bytes = chance.spoiled(&seeds, &["\0\0\0\0", "\u{1}", "\u{7f}"]);
        let payload_bytes = [0, 4096, 8192][chance.below(3)];
        if let Ok(arrived) = ReceivedRequests::check(aligned(&bytes), payload_bytes) {
            let total: u64 = arrived.segments().iter().map(|length| length.bytes()).sum();
            assert_eq!(total, payload_bytes as u64);
            if let Ok(asked) = arrived.open(buffers(arrived.segments())) {
                // Requests that were parsed can be encoded again.
                pack_requests(VERSION, asked.ticket, asked.set, asked.requests);
            }
        }
        if let Ok(arrived) = ReceivedReplies::check(aligned(&bytes), payload_bytes)
            && let Ok(answers) = arrived.open(buffers(arrived.segments()))
        {
            pack_answers(answers);
        }
        for batch in open_batches(aligned(&bytes)).unwrap_or_default() {
            pack_requests(VERSION, batch.ticket, batch.set, batch.requests);
        }
        let _ = open_call(aligned(&bytes));
        let _ = open_call_answer(aligned(&bytes));
    });
}

#[test]
fn frame_headers_and_hellos() {
    let header = Header::of(Kind::Ask, 1, b"body", 4096, 5).encode();
    let identity = |this| Identity {
        this: NodeIndex(this),
        versions: Versions::SUPPORTED,
        topology: [1; 32],
        views: Default::default(),
        deployment: None,
        secret: Secret::new([2; 32]),
    };
    let hello = || Connecting::new(identity(0), NodeIndex(1), ChannelKind::Steps, 1_000, [3; 32]);
    let good = *hello().hello();
    run("frame_headers_and_hellos", |chance: &mut FuzzRng| {
        let mut bytes = chance.spoiled(&[&header, &good], &["\0", "\u{1}"]);
        bytes.resize(HELLO_BYTES.max(bytes.len()), 0);
        let head: [u8; HEADER_BYTES] = bytes[..HEADER_BYTES].try_into().expect("as long");
        let decoded = Header::decode(&head, 1);
        assert!(decoded.is_err() || head == header, "another header with a right checksum");
        let said: [u8; HELLO_BYTES] = bytes[..HELLO_BYTES].try_into().expect("as long");
        let (challenge, accepted) = Accepting::hello(identity(1), &said, 1_000, [4; 32], 5);
        assert!(accepted.is_err() || said == good, "another hello with a right checksum");
        let spoiled = chance.spoiled(&[&challenge], &["\0"]);
        if let Ok(spoiled) = <[u8; HELLO_BYTES]>::try_from(&spoiled[..]) {
            let _ = hello().challenged(&spoiled, 1_000);
        }
    });
}
