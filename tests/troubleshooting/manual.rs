//! Reads the entries of a troubleshooting page. A log message is a list item with its whole text:
//!
//! ```text
//! - WARN `node … was not stopped`
//!   - Cause: …
//!   - Remedy: …
//! ```
//!
//! An excerpt of another text, such as a `reason` field, is a table row of text, cause and remedy.

use crate::Level;

pub(crate) struct Entry {
    /// `FILE:LINE`.
    pub(crate) location: String,
    /// `None` for an excerpt.
    pub(crate) level: Option<Level>,
    pub(crate) text: String,
    pub(crate) has_cause_and_remedy: bool,
}

pub(crate) fn entries(file: &str, page: &str) -> Vec<Entry> {
    let lines: Vec<&str> = page.lines().collect();
    let entry_at = |index: usize| {
        let (level, text, advice) = match lines[index].split_once(" `")? {
            ("- WARN", text) => (Some(Level::Warn), text, advice_in(&lines[index + 1..])),
            ("- ERROR", text) => (Some(Level::Error), text, advice_in(&lines[index + 1..])),
            ("|", row) => {
                let mut cells = row.split('|');
                (None, cells.next()?, [cells.next(), cells.next()])
            }
            _ => return None,
        };
        let has_words = |it: Option<&str>| it.is_some_and(|it| it.contains(char::is_alphabetic));
        Some(Entry {
            location: format!("{file}:{}", index + 1),
            level,
            text: text.trim_end().trim_matches('`').trim().to_owned(),
            has_cause_and_remedy: advice.into_iter().all(has_words),
        })
    };
    (0..lines.len()).filter_map(entry_at).collect()
}

fn advice_in<'a>(following: &[&'a str]) -> [Option<&'a str>; 2] {
    let item = following.iter().take_while(|line| line.starts_with(' '));
    ["  - Cause:", "  - Remedy:"].map(|label| item.clone().find_map(|it| it.strip_prefix(label)))
}
