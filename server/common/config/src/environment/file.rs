//! Parses files of `NAME=VALUE` lines saved on any platform. Error messages never contain a value.

use std::io::ErrorKind;
use std::path::Path;

use basalt_encoding::text_encoding::{self, BYTE_ORDER_MARK, Undecodable};

use super::{RawValue, is_ours, value};
use crate::error::CommandError;

/// Returns the assignments to the server's variables, or an error with a line number.
pub fn assignments(bytes: &[u8]) -> Result<Vec<(String, RawValue)>, String> {
    let bytes = text_encoding::narrow(bytes).map_err(|error| error.to_string())?;
    let mut assignments = Vec::new();
    for (text, line) in lines(&bytes).iter().zip(1..) {
        let text = text.trim_start_matches(BYTE_ORDER_MARK).trim();
        if is_comment(text) {
            continue;
        }
        let (name, written) = split(exported(text).unwrap_or(text))
            .ok_or_else(|| format!("line {line} is not NAME=VALUE"))?;
        if !is_ours(name) {
            continue;
        }
        let read =
            value::of_file(name, written).map_err(|cause| format!("line {line}: {cause}"))?;
        if read.text.contains(char::REPLACEMENT_CHARACTER) && str::from_utf8(&bytes).is_err() {
            return Err(Undecodable::Legacy { line }.to_string());
        }
        let given = RawValue::new(&read, value::without_outer_quotes(written), Some(line));
        assignments.push((name.to_owned(), given));
    }
    Ok(assignments)
}

/// Rejects a file in which systemd would skip a line or read a comment as flags. The server could
/// not detect that, and would start with the wrong drives or credentials. A missing file is
/// accepted.
pub fn check_for_systemd(path: &Path) -> Result<(), CommandError> {
    let what = format!("systemd would misread {}", path.display());
    match std::fs::read(path) {
        Ok(bytes) => misread_by_systemd(&bytes)
            .map_or(Ok(()), |(cause, remedy)| Err(CommandError::usage(what, cause, remedy))),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => {
            Err(CommandError::machine(what, error.to_string(), "make it a readable file"))
        }
    }
}

/// The cause and the remedy.
fn misread_by_systemd(bytes: &[u8]) -> Option<(String, &'static str)> {
    const SAVE: &str = "save it as UTF-8 without a byte-order mark";
    if text_encoding::is_utf16(bytes) {
        return Some(("it is UTF-16, from line 1 on".to_owned(), SAVE));
    }
    lines(bytes).iter().zip(1..).find_map(|(whole, line)| {
        let text = whole.trim_start_matches(BYTE_ORDER_MARK).trim();
        let (name, written) =
            split(exported(text).unwrap_or(text)).filter(|_| !is_comment(text))?;
        let (cause, remedy) = if text.contains(char::REPLACEMENT_CHARACTER) {
            ("is not UTF-8", SAVE)
        } else if !is_ours(name) {
            return None;
        } else if whole.starts_with(BYTE_ORDER_MARK) {
            ("begins with a byte-order mark", SAVE)
        } else if exported(text).is_some() {
            ("begins with `export`", "remove that word")
        } else if value::has_comment(name, written) {
            ("has a comment after its value", "put the comment on a line of its own")
        } else {
            return None;
        };
        Some((format!("line {line} {cause}"), remedy))
    })
}

fn lines(bytes: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(bytes).replace("\r\n", "\n");
    text.split(['\n', '\r']).map(str::to_owned).collect()
}

fn is_comment(line: &str) -> bool {
    line.is_empty() || line.starts_with(['#', ';'])
}

fn exported(line: &str) -> Option<&str> {
    line.strip_prefix("export")?.strip_prefix(char::is_whitespace)
}

fn split(line: &str) -> Option<(&str, &str)> {
    let (name, written) = line.split_once('=')?;
    let name = name.trim();
    (!name.is_empty() && !name.contains(char::is_whitespace)).then_some((name, written.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_end_in_any_way_and_comments_have_any_encoding() {
        let saved = b"\xef\xbb\xbfMINIO_A=1\r\n# K\xf6ln\rexport\tMINIO_B = 2 # \xe4\nPATH=\"\n";
        let read = assignments(saved).unwrap();
        let read: Vec<_> =
            read.iter().map(|(name, of)| (of.line, &name[..], &of.text[..])).collect();
        assert_eq!(read, [(Some(1), "MINIO_A", "1"), (Some(3), "MINIO_B", "2")]);
    }

    #[test]
    fn parse_errors_are_reported_with_their_line() {
        for (saved, cause) in [
            (&b"\nMINIO_A: 1"[..], "line 2 is not NAME=VALUE"),
            (b"\r\nMINIO_A=\"1", "line 2: a quote"),
            (b"\nMINIO_ROOT_PASSWORD=K\xf6ln", "line 2 is not UTF-8"),
        ] {
            let said = assignments(saved).err().unwrap();
            assert!(said.starts_with(cause), "{said}");
        }
    }

    #[test]
    fn lines_that_systemd_would_misread_are_reported() {
        for (saved, cause) in [
            (&b"\xef\xbb\xbfMINIO_VOLUMES=/a"[..], Some("line 1 begins with a byte-order mark")),
            (b"\xff\xfeM\0", Some("it is UTF-16, from line 1 on")),
            (b"\nOTHER=K\xf6ln", Some("line 2 is not UTF-8")),
            (b"\nexport MINIO_VOLUMES=/a", Some("line 2 begins with `export`")),
            (b"MINIO_OPTS=--quiet # hush", Some("line 1 has a comment after its value")),
            (b"MINIO_ROOT_PASSWORD='a' #b", Some("line 1 has a comment after its value")),
            (b"\xef\xbb\xbf# K\xf6ln\r\nMINIO_ROOT_PASSWORD=\"a # b\"\r\n", None),
            (b"MINIO_OPTS=\"--quiet \\\n  --address=:9000\"\nMINIO_REGION=eu # ours", None),
        ] {
            assert_eq!(misread_by_systemd(saved).map(|(cause, _)| cause).as_deref(), cause);
        }
    }
}
