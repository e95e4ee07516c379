//! Reads the file of `--customer-keys`: one SSE-C key on each line.

use std::path::Path;

use basalt_config::error::CommandError;
use basalt_store::CustomerKey;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;

pub(super) fn read(path: &Path) -> Result<Vec<CustomerKey>, CommandError> {
    let what = format!("the keys in {} cannot be read", path.display());
    let bytes = std::fs::read(path)
        .map_err(|error| CommandError::usage(&what, error.to_string(), "check --customer-keys"))?;
    parse(&bytes).map_err(|cause| {
        let remedy =
            "save it as UTF-8, with one key of 32 bytes on each line, in base64 or hexadecimal";
        CommandError::usage(what, cause, remedy)
    })
}

/// No error quotes a line, which may be a key.
fn parse(bytes: &[u8]) -> Result<Vec<CustomerKey>, String> {
    let text = str::from_utf8(bytes).map_err(|_| "it is not UTF-8 text".to_owned())?;
    let lines = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let lines = (1..).zip(lines.split(['\n', '\r']).map(str::trim));
    let key =
        |(number, line)| decode(line).map(CustomerKey).ok_or(format!("line {number} is not a key"));
    let keys = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(key);
    let keys = keys.collect::<Result<Vec<_>, _>>()?;
    if keys.is_empty() { Err("it has no key".to_owned()) } else { Ok(keys) }
}

fn decode(line: &str) -> Option<[u8; 32]> {
    let digits = line.chars().map(|it| it.to_digit(16)).collect::<Option<Vec<_>>>();
    let bytes = match digits.filter(|digits| digits.len() == 64) {
        Some(digits) => digits.chunks(2).map(|pair| (pair[0] * 16 + pair[1]) as u8).collect(),
        None => BASE64.decode(line.trim_end_matches('=')).ok()?,
    };
    bytes.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn keys_are_read_as_editors_save_them() {
        let base64 = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE";
        let text = format!("\u{feff}# keys\r\n{base64}=\r\n\r\n  {base64} \r{}", "aB".repeat(32));
        let keys = Vec::from_iter(parse(text.as_bytes()).unwrap().into_iter().map(|key| key.0));
        assert_eq!(keys, [[1; 32], [1; 32], [0xab; 32]]);
    }

    #[test]
    fn error_names_the_line_and_not_its_text() {
        assert_eq!(parse(b"\r\nsecret").unwrap_err(), "line 2 is not a key");
        assert_eq!(parse(b"# none\n").unwrap_err(), "it has no key");
        assert_eq!(parse(b"\xff\xfeA\0").unwrap_err(), "it is not UTF-8 text");
    }
}
