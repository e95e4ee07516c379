//! Draws hostile values, and puts them into documents.

use std::cell::RefCell;

use basalt_encoding::fuzz::FuzzRng;
use serde_json::Value;

use super::source::Names;

const NUMBERS: &str = "0 1 -1 -0 +1 255 256 65535 65536 2147483647 2147483648 4294967295 4294967296 \
    9223372036 18446744074 9223372036854775 18446744073709552 9223372036854775807 9223372036854775808 \
    -9223372036854775808 18446744073709551614 18446744073709551615 18446744073709551616 \
    340282366920938463463374607431768211456 1e308 1e999 0.5 1e-320 NaN inf 0x10";
const TIMES: &str = "1ns -1s 0s 2562047h 5124095h 99999999999999999999h 9999999999999999d 1.s .s \
    0000-01-01T00:00:00Z 0001-01-01T00:00:00Z 1969-12-31T23:59:59Z 1970-01-01T00:00:00Z \
    2262-04-12T00:00:00Z 2600-01-01T00:00:00Z 9999-12-31T00:00:00Z 9999-12-31T23:59:59.999999999Z \
    9999-12-31T23:59:60-23:59 0000-01-01T00:00:00+23:59 2013-02-30T00:00:00Z 99991231T235959Z";
const TEXTS: [&str; 36] = [
    "",
    " ",
    "\0",
    "a\0b",
    "\r\n",
    "`",
    "é",
    "aé",
    "\u{10ffff}",
    "\u{ffff}",
    "%",
    "%FF",
    "/",
    "//",
    "../..",
    "*",
    ",",
    "=",
    "\"",
    "<a>&",
    "${",
    "null",
    "true",
    "[]",
    "{}",
    "AAAA",
    "=?UTF-8?B?AA==?=",
    "arn:::::",
    "http://",
    "http://[::1]:99999/é",
    "http://other.test",
    "bucket/key?versionId=",
    "Fri, 31 Dec 9999 23:59:59 -2359",
    "Mon, 01 Jan 1900 00:00:00 +2359",
    "ffffffff-ffff-ffff-ffff-ffffffffffff",
    "00000000-0000-0000-0000-000000000000",
];
/// Around the limits of names, keys and records.
const LENGTHS: [usize; 8] = [32, 64, 256, 1000, 1024, 1100, 2100, 7000];
/// Only a body has space for these.
const LENGTHS_IN_BODY: [usize; 2] = [17_000, 70_000];

pub(super) struct Inputs(RefCell<FuzzRng>);

impl Inputs {
    /// A route's inputs do not depend on which other routes run.
    pub(super) fn new(seed: u64, route: &str) -> Self {
        let seed = xxhash_rust::xxh3::xxh3_64_with_seed(route.as_bytes(), seed);
        Self(RefCell::new(FuzzRng::new(seed)))
    }

    pub(super) fn below(&self, bound: usize) -> usize {
        self.0.borrow_mut().below(bound)
    }

    pub(super) fn one_in(&self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<'a, T>(&self, choices: &'a [T]) -> &'a T {
        &choices[self.below(choices.len())]
    }

    fn word_of(&self, words: &str) -> String {
        (*self.pick(&Vec::from_iter(words.split(' ')))).to_owned()
    }

    pub(super) fn number(&self) -> String {
        self.word_of(NUMBERS)
    }

    pub(super) fn value(&self, names: &Names) -> String {
        match self.below(16) {
            0..5 => self.number(),
            5..8 => self.word_of(TIMES),
            8..11 => (*self.pick(&TEXTS)).to_owned(),
            11..13 => self.word_of("a a 9 A é f").repeat(*self.pick(&LENGTHS)),
            13 => format!("bytes={}-{}", self.number(), self.number()),
            14 => self.word_of("true on bucket key bob own team COLD"),
            _ => self.pick(&names.words).clone(),
        }
    }

    /// The document with one hostile value, or with broken syntax.
    pub(super) fn spoiled(&self, document: &str, names: &Names) -> Vec<u8> {
        if self.one_in(8) {
            return self.0.borrow_mut().spoiled(&[document.as_bytes()], &TEXTS);
        }
        let value = match self.one_in(12) {
            true => "a".repeat(*self.pick(&LENGTHS_IN_BODY)),
            false => self.value(names),
        };
        if let Ok(json) = serde_json::from_str(document) {
            return self.in_json(json, &value).into_bytes();
        }
        // The values are the texts of XML elements, or what follows an equals sign.
        let (opens, closes) =
            if document.starts_with('<') { ('>', ['<', '<']) } else { ('=', [' ', '&']) };
        let spans = document.match_indices(opens).map(|(at, _)| {
            at + 1..document[at..].find(closes).map_or(document.len(), |length| at + length)
        });
        let spans: Vec<_> = spans.filter(|span| !span.is_empty()).collect();
        let mut document = document.to_owned();
        if !spans.is_empty() {
            document.replace_range(self.pick(&spans).clone(), &value);
        }
        document.into_bytes()
    }

    fn in_json(&self, mut json: Value, value: &str) -> String {
        const PLACE: &str = "the hostile value";
        let mut place = &mut json;
        while place.as_object().is_some_and(|members| !members.is_empty())
            || place.as_array().is_some_and(|items| !items.is_empty())
        {
            let mut children: Vec<&mut Value> = match place {
                Value::Object(members) => members.values_mut().collect(),
                items => items.as_array_mut().expect("a list").iter_mut().collect(),
            };
            place = children.swap_remove(self.below(children.len()));
            if self.one_in(10) {
                break;
            }
        }
        let text =
            if place.is_string() { Value::from(value).to_string() } else { value.to_owned() };
        *place = PLACE.into();
        json.to_string().replace(&format!("\"{PLACE}\""), &text)
    }
}
