//! Strips quotes, spaces and comments from variable values.
//!
//! Process variables need this too: `docker --env-file` keeps quotes, systemd keeps comments and a
//! shell keeps carriage returns. Any of these may be part of a secret, so a secret is never changed
//! on a guess.

const QUOTES: [(char, char); 2] = [('"', '"'), ('\'', '\'')];
/// What word processors make of those.
const CURLED_QUOTES: [(char, char); 3] = [('“', '”'), ('‘', '’'), ('„', '“')];

#[derive(PartialEq, Eq, Debug)]
pub(super) struct ParsedValue<'a> {
    pub(super) text: &'a str,
    /// What a secret has that is probably not meant to be part of it.
    pub(super) oddity: Option<&'static str>,
}

pub(super) fn of_process<'a>(name: &str, written: &'a str) -> ParsedValue<'a> {
    if is_secret(name) {
        return ParsedValue { text: written, oddity: oddity(written) };
    }
    let written = written.trim();
    let text = quoted(written, &QUOTES).or_else(|| quoted(written, &CURLED_QUOTES));
    ParsedValue { text: text.unwrap_or_else(|| before_comment(name, written)).trim(), oddity: None }
}

/// Here quotes say where a value ends, that of a secret too.
pub(super) fn of_file<'a>(name: &str, written: &'a str) -> Result<ParsedValue<'a>, &'static str> {
    match quoted(written, &QUOTES) {
        Some(text) if is_secret(name) => Ok(ParsedValue { text, oddity: None }),
        // Flags may continue on the next line, and only the launcher reads them.
        None if written.starts_with(['"', '\'']) && !name.ends_with("_OPTS") => {
            match is_secret(name) {
                true => Ok(ParsedValue {
                    text: written,
                    oddity: Some("has a quote that is not closed"),
                }),
                false => Err("a quote is opened, and not closed at the end of the value"),
            }
        }
        _ => Ok(of_process(name, written)),
    }
}

/// Reads a file value as format 1 builds did.
pub(super) fn without_outer_quotes(written: &str) -> &str {
    let within = |(open, close): &(char, char)| written.strip_prefix(*open)?.strip_suffix(*close);
    QUOTES.iter().find_map(within).unwrap_or(written)
}

/// One that [`of_process`] cannot take off once systemd has read the line: that glues it to a value in quotes, and makes
/// arguments of `OPTS`.
pub(super) fn has_comment(name: &str, written: &str) -> bool {
    match quoted(written, &QUOTES) {
        Some(text) => text != without_outer_quotes(written),
        None => name.ends_with("_OPTS") && before_comment(name, written) != written,
    }
}

/// What stands between quotes that nothing follows but a comment.
fn quoted<'a>(written: &'a str, quotes: &[(char, char)]) -> Option<&'a str> {
    quotes.iter().find_map(|&(open, close)| {
        let rest = written.strip_prefix(open)?;
        let (end, _) = rest.match_indices(close).find(|(at, quote)| {
            let behind = &rest[at + quote.len()..];
            let is_apart = behind.starts_with(char::is_whitespace) || !behind.ends_with(close);
            behind.is_empty() || (is_apart && behind.trim_start().starts_with('#'))
        })?;
        Some(&rest[..end])
    })
}

/// A comment begins at a `#` with a blank beside it; where values have blanks themselves, with one on both sides.
/// In a value that may contain a password, it needs a blank before it, outside of single quotes.
fn before_comment<'a>(name: &str, written: &'a str) -> &'a str {
    let has_blanks =
        ["_FILE", "_DIR", "_DN", "_FILTER", "_DISPLAY_NAME"].iter().any(|part| name.contains(part));
    let may_have_password = ["_CONNECTION_STRING", "_TOKEN", "_URL", "_ENDPOINT", "_APPROLE_"]
        .iter()
        .any(|part| name.contains(part));
    let comment = written.match_indices('#').find(|(at, _)| {
        let before = written[..*at].ends_with(char::is_whitespace);
        let behind = written[at + 1..].starts_with(char::is_whitespace);
        if has_blanks {
            (before || *at == 0) && behind
        } else if may_have_password {
            let quotes = written[..*at].replace("\\'", "").matches('\'').count();
            (before || (*at == 0 && behind)) && quotes.is_multiple_of(2)
        } else {
            before || behind
        }
    });
    comment.map_or(written, |(at, _)| &written[..at])
}

/// The name of the root user counts as one: keys are derived from it.
fn is_secret(name: &str) -> bool {
    let parts = ["ROOT_USER", "ACCESS_KEY", "PASSWORD", "SECRET", "AUTH_TOKEN"];
    // A master key has a form, to which nothing around it belongs.
    let has_form = name.ends_with("_FILE") || name.contains("_KMS_");
    !has_form && parts.iter().any(|part| name.contains(part))
}

fn oddity(secret: &str) -> Option<&'static str> {
    if secret.trim().is_empty() {
        None
    } else if secret.ends_with('\r') {
        Some("ends with a carriage return, as in a file saved on Windows")
    } else if secret.trim() != secret {
        Some("begins or ends with a space or a line break")
    } else if quoted(secret, &QUOTES).or_else(|| quoted(secret, &CURLED_QUOTES)).is_some() {
        Some("has quotes around it")
    } else if before_comment("", secret) != secret {
        Some("ends with what looks like a comment")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "MINIO_ROOT_PASSWORD";

    #[test]
    fn whitespace_quotes_and_comments_are_stripped_from_a_value() {
        for written in
            ["eu\r", " eu\u{a0}", "\"eu\"", "'eu' # it's 'ours'", "“eu”", "eu #x", "eu# x"]
        {
            assert_eq!(of_process("MINIO_REGION", written).text, "eu", "{written}");
            assert_eq!(of_file("MINIO_REGION", written.trim()).unwrap().text, "eu", "{written}");
        }
        for (name, written) in [("MINIO_VOLUMES", "/a#1"), ("MINIO_USERS_FILE", "/site #2/users")] {
            assert_eq!(of_process(name, written).text, written);
        }
    }

    #[test]
    fn a_password_within_a_value_keeps_its_number_sign() {
        let name = "MINIO_NOTIFY_POSTGRES_CONNECTION_STRING_a";
        for text in ["password=Winter# sslmode=disable", "password='a # b' user=c", "password=a#"] {
            assert_eq!(of_process(name, text).text, text);
            assert_eq!(of_file(name, &format!("{text} # ours")).unwrap().text, text);
        }
    }

    #[test]
    fn a_suspicious_secret_is_flagged_and_never_changed() {
        for written in ["secret\r", "secret ", "\"secret\"", "“secret”", "secret # mine"] {
            let read = of_process(SECRET, written);
            assert!(read.text == written && read.oddity.is_some(), "{read:?}");
        }
        for text in ["a good secret", "#a#b#", "it's", "\"half"] {
            assert_eq!(of_process(SECRET, text), ParsedValue { text, oddity: None });
        }
    }

    #[test]
    fn a_quoted_secret_in_a_file_is_not_flagged() {
        for (written, text) in [("' a # b ' # mine", " a # b "), (r##""a"#b""##, "a\"#b")] {
            assert_eq!(of_file(SECRET, written), Ok(ParsedValue { text, oddity: None }));
        }
        for written in ["a # b", "\"half"] {
            assert!(of_file(SECRET, written).unwrap().oddity.is_some(), "{written}");
        }
    }
}
