//! Parses distinguished names and normalises their spelling.

use std::fmt::{self, Write};

/// Parts from the entry up to the root; each has one attribute and value, or several.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Dn(Vec<Part>);

/// Attributes with their values.
type Part = Vec<(String, Vec<u8>)>;

impl Dn {
    /// `None` if the text is not a distinguished name.
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = vec![Vec::new()];
        let mut rest = text.trim_start();
        loop {
            let (attribute, behind) = rest.split_once('=')?;
            let attribute = attribute.trim().to_ascii_lowercase();
            let attribute = attribute.strip_prefix("oid.").unwrap_or(&attribute);
            let is_plain = |one: char| one.is_ascii_alphanumeric() || matches!(one, '-' | '.');
            if attribute.is_empty() || !attribute.chars().all(is_plain) {
                return None;
            }
            let (value, after) = value(behind.trim_start())?;
            parts.last_mut().expect("there is one").push((attribute.to_owned(), value));
            let mut characters = after.chars();
            match characters.next() {
                None => break,
                Some('+') => {}
                Some(',' | ';') => parts.push(Vec::new()),
                Some(_) => return None,
            }
            rest = characters.as_str().trim_start();
        }
        parts.iter_mut().for_each(|part| part.sort_unstable());
        Some(Self(parts))
    }

    /// Whether this name equals `base` or lies below it. Like directories, the comparison ignores
    /// case.
    pub fn is_below(&self, base: &Self) -> bool {
        let Some(above) = self.0.len().checked_sub(base.0.len()) else { return false };
        let is_same = |(one, other): (&Part, &Part)| {
            one.len() == other.len()
                && one
                    .iter()
                    .zip(other)
                    .all(|(one, other)| one.0 == other.0 && one.1.eq_ignore_ascii_case(&other.1))
        };
        self.0[above..].iter().zip(&base.0).all(is_same)
    }
}

/// The value at the front of `text`, and what stands behind it: a separator, or nothing.
fn value(text: &str) -> Option<(Vec<u8>, &str)> {
    // The meaning of a hexadecimal value depends on a type that is unknown here.
    if text.starts_with('#') {
        return None;
    }
    let (mut value, mut kept) = (Vec::new(), 0);
    let mut characters = text.char_indices();
    while let Some((at, one)) = characters.next() {
        match one {
            ',' | ';' | '+' => {
                value.truncate(kept);
                return Some((value, &text[at..]));
            }
            '"' | '<' | '>' | '\0' => return None,
            '\\' => {
                let (_, next) = characters.next()?;
                match next.to_digit(16) {
                    Some(high) => {
                        let low = characters.next()?.1.to_digit(16)?;
                        value.push((high << 4 | low) as u8);
                    }
                    None if " \"#+,;<=>\\".contains(next) => value.push(next as u8),
                    None => return None,
                }
                kept = value.len();
            }
            other => {
                value.extend_from_slice(other.encode_utf8(&mut [0; 4]).as_bytes());
                // Blanks at the end are of the text, not of the value.
                if other != ' ' {
                    kept = value.len();
                }
            }
        }
    }
    value.truncate(kept);
    Some((value, ""))
}

impl fmt::Display for Dn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, part) in self.0.iter().enumerate() {
            for (index, (attribute, value)) in part.iter().enumerate() {
                let separator = match (at, index) {
                    (0, 0) => "",
                    (_, 0) => ",",
                    _ => "+",
                };
                write!(f, "{separator}{attribute}=")?;
                write_value(f, value)?;
            }
        }
        Ok(())
    }
}

fn write_value(f: &mut fmt::Formatter<'_>, value: &[u8]) -> fmt::Result {
    let Ok(text) = std::str::from_utf8(value) else {
        return value.iter().try_for_each(|byte| write!(f, "\\{byte:02x}"));
    };
    let last = text.len().saturating_sub(1);
    for (at, one) in text.char_indices() {
        let is_special = matches!(one, '"' | '+' | ',' | ';' | '<' | '>' | '\\');
        let is_first = at == 0 && matches!(one, ' ' | '#');
        let is_last = at == last && one == ' ';
        if one.is_ascii_control() {
            write!(f, "\\{:02x}", one as u8)?;
            continue;
        }
        if is_special || is_first || is_last {
            f.write_char('\\')?;
        }
        f.write_char(one)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use basalt_encoding::fuzz::run;

    use super::*;

    fn written(text: &str) -> Option<String> {
        Some(Dn::parse(text)?.to_string())
    }

    #[test]
    fn distinguished_names_have_one_canonical_form() {
        let same = [
            "uid=ann,ou=People,dc=x",
            "UID=ann , OU = People,DC=x",
            "uid=\\61nn;ou=People;dc=x",
            " OID.uid=ann,ou=People,dc=x",
        ];
        for text in same {
            assert_eq!(written(text).as_deref(), Some(same[0]), "{text}");
        }
        assert_eq!(written("sn=b+cn=a,dc=x").as_deref(), Some("cn=a+sn=b,dc=x"));
        assert_eq!(written(r"cn=a\, b\20,dc=x").as_deref(), Some(r"cn=a\, b\ ,dc=x"));
        assert_eq!(written("cn=é,dc=x").as_deref(), Some("cn=é,dc=x"));
        assert_ne!(written("cn=a\\,dc=x"), written("cn=a,dc=x"), "one part, and two");
    }

    #[test]
    fn invalid_distinguished_names_are_rejected() {
        for text in [
            "",
            "ann",
            "=a",
            "uid=a,",
            "uid=a,b",
            "uid=a\\",
            "uid=a\\zz",
            "u id=a",
            "uid=\"a\"",
            "cn=#04",
        ] {
            assert_eq!(Dn::parse(text), None, "{text}");
        }
    }

    #[test]
    fn distinguished_names_round_trip() {
        let seeds: &[&[u8]] =
            &[b"uid=ann,ou=People+l=here,dc=x", br"cn=a\, b\20 \c3\a9\ff ,dc=\#04"];
        run("distinguished names", |chance| {
            let bytes = chance
                .spoiled(seeds, &["\\", "\\2", "\\ ", "+", ",", "=", " ", "#", "\"", "é", "\0"]);
            let Ok(text) = std::str::from_utf8(&bytes) else { return };
            if let Some(name) = Dn::parse(text) {
                assert_eq!(Dn::parse(&name.to_string()), Some(name), "{text}");
            }
        });
    }
}
