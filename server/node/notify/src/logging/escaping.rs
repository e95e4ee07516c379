//! Escapes user-supplied text, such as object keys, so that it cannot forge log lines or control a
//! terminal.

use std::fmt;

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Formats the message and the fields of an event as usual, with control characters escaped.
pub(super) struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escaped(&text))
    }
}

pub(super) fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character.is_control() {
            true => out.extend(character.escape_debug()),
            false => out.push(character),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{Read, Seek};
    use std::sync::Arc;

    use super::*;

    #[test]
    fn control_characters_in_log_fields_are_escaped() {
        let name = "größe\u{1b}[2J\nERROR forged";
        let file: Arc<File> = Arc::new(tempfile::tempfile().expect("a file"));
        let log = tracing_subscriber::fmt().fmt_fields(EscapedFields).with_writer(file.clone());
        let write = || tracing::error!(%name, "cannot store {name}");
        tracing::subscriber::with_default(log.with_ansi(false).finish(), write);
        let mut text = String::new();
        (&*file).rewind().and_then(|()| (&*file).read_to_string(&mut text)).expect("it is text");
        assert_eq!(text.matches(char::is_control).collect::<Vec<_>>(), ["\n"], "{text}");
        assert!(text.contains(r"name=größe\u{1b}[2J\nERROR forged"), "{text}");
    }
}
