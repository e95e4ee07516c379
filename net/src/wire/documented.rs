//! Checks test-vectors.md, and the example in docs/internals/wire.md, against the bytes sent.

use std::fmt::Debug;

use basalt_engine::Error;
use basalt_engine::buffer::Buffer;
use basalt_engine::checksum::crc64;
use basalt_engine::request::{Reply, Request, RunRead};
use basalt_engine::units::{BlockCount, DeploymentId, DriveIndex, SetIndex};

use super::frame::{Header, Kind};
use super::handshake::{ChannelKind, Connecting, Identity, Secret, Versions};
use super::message::tests::{call_answers, calls, errors_in_words, replies, requests};
use super::message::{
    EncodedMessage, VERSION, pack_answers, pack_call, pack_call_answer, pack_requests,
};
use crate::node::NodeIndex;

/// The bytes of the example called `name`.
fn documented(name: &str) -> Vec<u8> {
    let page = page();
    let (_, after) = page.split_once(&format!("```{name}\n")).expect("the page has the example");
    let (example, _) = after.split_once("```").expect("the example ends");
    let byte = |text| u8::from_str_radix(text, 16).expect("hexadecimal");
    example.split_whitespace().map(byte).collect()
}

fn check(name: &str, sent: &[u8]) {
    let lines = sent.chunks(16).map(|line| {
        let bytes: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        bytes.join(" ")
    });
    let lines: Vec<String> = lines.collect();
    assert!(documented(name) == sent, "the example `{name}` should be:\n{}", lines.join("\n"));
}

#[test]
fn the_header_of_a_frame() {
    check(
        "frame",
        &Header::of(Kind::Ask, 1, b"123456789", 8192, 0x0102_0304_0506_0708).encode()[..32],
    );
}

#[test]
fn the_body_of_an_ask() {
    let requests = [1, 2].map(|drive| (DriveIndex(drive), Request::Status)).into();
    check("ask", &pack_requests(VERSION, 7, SetIndex(0), requests).body);
}

#[test]
fn the_body_of_answers() {
    let failed = Reply::Failed(Error::Unavailable { reason: "test" });
    check("answers", &pack_answers(vec![(7, DriveIndex(2), failed)]).body);
}

#[test]
fn the_hello() {
    let identity = Identity {
        this: NodeIndex(0),
        versions: Versions { oldest: 2, newest: 9 },
        topology: [7; 32],
        views: Default::default(),
        deployment: Some(DeploymentId(5)),
        secret: Secret::new([0; 32]),
    };
    let now_ms = 1_800_000_000_000;
    let hello = Connecting::new(identity, NodeIndex(3), ChannelKind::Steps, now_ms, [1; 32]);
    check("hello", hello.hello());
}

/// The kind of a message, and why it refuses or fails.
fn kind(message: &impl Debug) -> String {
    let text = format!("{message:?}");
    let mut words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    let first = words.next().unwrap_or_default();
    let has_reason = matches!(first, "Refused" | "Failed");
    let reason = words.find(|word| has_reason && word.starts_with(char::is_uppercase));
    [&[first][..], reason.as_slice()].concat().join(" ")
}

/// Whole bodies would fill pages, so the page has their checksums.
#[test]
fn the_body_of_each_kind_of_message() {
    let line = |of: &str, kind: String, packed: EncodedMessage| {
        format!("{of} {kind}: {} {:016x}", packed.body.len(), crc64(&packed.body))
    };
    let drive = DriveIndex(3);
    let asks = requests().into_iter().map(|request| {
        line("ask", kind(&request), pack_requests(VERSION, 7, SetIndex(2), vec![(drive, request)]))
    });
    let buffer = Buffer::zeroed(BlockCount(2));
    let run = Reply::Run(RunRead {
        buffer,
        data_start_blocks: 0,
        checksums: Box::new([8, 9]),
        crcs: None,
    });
    let replies = replies().into_iter().chain(errors_in_words().map(Reply::Failed)).chain([run]);
    let answers =
        replies.map(|reply| line("answer", kind(&reply), pack_answers(vec![(7, drive, reply)])));
    let calls = calls().map(|call| line("call", kind(&call), pack_call(7, &call)));
    let call_answers = call_answers().map(|answer| {
        line("answer to a call", kind(&answer), pack_call_answer(VERSION, 7, &answer))
    });
    let lines: Vec<String> = asks.chain(answers).chain(calls).chain(call_answers).collect();
    let sent = format!("```messages\n{}\n```", lines.join("\n"));
    assert!(page().contains(&sent), "test-vectors.md should show:\n{sent}");
}

fn page() -> String {
    let read = |name| std::fs::read_to_string(format!("{}/{name}", env!("CARGO_MANIFEST_DIR")));
    ["test-vectors.md", "../docs/internals/wire.md"].map(|name| read(name).unwrap()).concat()
}
