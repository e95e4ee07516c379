//! Filters of searches, from the text that an operator writes (RFC 4515) to the elements that a directory reads.
//!
//! What a client says never stands in a text that is parsed: it is put in the place of `%s` and `%d` when the filter is
//! an element already, so whatever it holds is a value.

use super::ber::{element, holding};

const AND: u8 = 0xa0;
const OR: u8 = 0xa1;
const NOT: u8 = 0xa2;
const EQUAL: u8 = 0xa3;
const SUBSTRINGS: u8 = 0xa4;
const GREATER: u8 = 0xa5;
const LESS: u8 = 0xa6;
const PRESENT: u8 = 0x87;
const SIMILAR: u8 = 0xa8;
const EXTENSIBLE: u8 = 0xa9;
const DEPTH_MAX: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Filter {
    /// Of a tag that takes several.
    Several(u8, Vec<Filter>),
    Not(Box<Filter>),
    /// Of a tag that compares.
    Compares(u8, String, Text),
    Present(String),
    /// What stands between the stars; the first and the last may be empty.
    Substrings(String, Vec<Text>),
    Matches {
        rule: String,
        attribute: String,
        value: Text,
        of_name: bool,
    },
}

/// A value, with the places where something is put in.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Text(Vec<Piece>);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Piece {
    Bytes(Vec<u8>),
    /// `%s`
    UserName,
    /// `%d`
    UserDn,
}

/// What is put in.
#[derive(Clone, Copy, Debug)]
pub(super) struct User<'a> {
    pub(super) name: &'a str,
    pub(super) dn: &'a str,
}

impl Filter {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (filter, rest) = one(text.trim(), 0)?;
        if rest.is_empty() { Ok(filter) } else { Err(format!("{rest:?} stands behind the filter")) }
    }

    /// Whether it asks for the name that somebody signs in by.
    pub(super) fn names_user(&self) -> bool {
        let names = |text: &Text| text.0.contains(&Piece::UserName);
        match self {
            Self::Several(_, all) => all.iter().any(Self::names_user),
            Self::Not(one) => one.names_user(),
            Self::Compares(_, _, value) | Self::Matches { value, .. } => names(value),
            Self::Substrings(_, pieces) => pieces.iter().any(names),
            Self::Present(_) => false,
        }
    }

    /// The attributes of which one has to be the name that somebody signs in by. `None` where the name is asked for in
    /// another way too.
    pub(super) fn naming_attributes(&self) -> Option<Vec<&str>> {
        match self {
            Self::Several(_, all) => {
                Some(all.iter().map(Self::naming_attributes).collect::<Option<Vec<_>>>()?.concat())
            }
            Self::Compares(EQUAL, attribute, value) if value.0 == [Piece::UserName] => {
                Some(vec![attribute])
            }
            other => (!other.names_user()).then(Vec::new),
        }
    }

    pub(super) fn encode(&self, user: User<'_>) -> Vec<u8> {
        let attribute = |name: &str| element(super::ber::OCTETS, name.as_bytes());
        match self {
            Self::Several(tag, all) => {
                holding(*tag, &all.iter().map(|one| one.encode(user)).collect::<Vec<_>>())
            }
            Self::Not(one) => element(NOT, &one.encode(user)),
            Self::Compares(tag, name, value) => {
                let value = element(super::ber::OCTETS, &value.with(user));
                holding(*tag, &[attribute(name), value])
            }
            Self::Present(name) => element(PRESENT, name.as_bytes()),
            Self::Substrings(name, pieces) => {
                let last = pieces.len() - 1;
                let parts = pieces.iter().enumerate().filter_map(|(at, piece)| {
                    let tag = if at == 0 {
                        0x80
                    } else if at == last {
                        0x82
                    } else {
                        0x81
                    };
                    let bytes = piece.with(user);
                    (!bytes.is_empty()).then(|| element(tag, &bytes))
                });
                let parts = holding(super::ber::SEQUENCE, &parts.collect::<Vec<_>>());
                holding(SUBSTRINGS, &[attribute(name), parts])
            }
            Self::Matches { rule, attribute, value, of_name } => {
                let mut parts = Vec::new();
                for (tag, text) in [(0x81, rule), (0x82, attribute)] {
                    if !text.is_empty() {
                        parts.push(element(tag, text.as_bytes()));
                    }
                }
                parts.push(element(0x83, &value.with(user)));
                if *of_name {
                    parts.push(element(0x84, &[0xff]));
                }
                holding(EXTENSIBLE, &parts)
            }
        }
    }
}

impl Text {
    fn with(&self, user: User<'_>) -> Vec<u8> {
        let bytes = self.0.iter().map(|piece| match piece {
            Piece::Bytes(bytes) => &bytes[..],
            Piece::UserName => user.name.as_bytes(),
            Piece::UserDn => user.dn.as_bytes(),
        });
        bytes.collect::<Vec<_>>().concat()
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut pieces = Vec::new();
        let mut literal = Vec::new();
        let mut rest = text.as_bytes();
        while let Some((first, after)) = rest.split_first() {
            let placed = match after.first() {
                Some(b's') if *first == b'%' => Some(Piece::UserName),
                Some(b'd') if *first == b'%' => Some(Piece::UserDn),
                _ => None,
            };
            if let Some(piece) = placed {
                if !literal.is_empty() {
                    pieces.push(Piece::Bytes(std::mem::take(&mut literal)));
                }
                pieces.push(piece);
                rest = &after[1..];
            } else if *first == b'\\' {
                let digits = after.get(..2).and_then(|digits| std::str::from_utf8(digits).ok());
                let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
                let wrong = || format!("a backslash in {text:?} has no two hexadecimal digits");
                literal.push(byte.ok_or_else(wrong)?);
                rest = &after[2..];
            } else {
                literal.push(*first);
                rest = after;
            }
        }
        if !literal.is_empty() {
            pieces.push(Piece::Bytes(literal));
        }
        Ok(Self(pieces))
    }
}

/// The first filter of `text`, and what stands behind it.
fn one(text: &str, depth: usize) -> Result<(Filter, &str), String> {
    let inside = text.strip_prefix('(').ok_or_else(|| format!("{text:?} lacks its parenthesis"))?;
    if depth > DEPTH_MAX {
        return Err("it is too deep".to_owned());
    }
    let (filter, rest) = match inside.chars().next() {
        Some(operator @ ('&' | '|')) => {
            let (mut all, mut rest) = (Vec::new(), inside[1..].trim_start());
            while rest.starts_with('(') {
                let (filter, after) = one(rest, depth + 1)?;
                all.push(filter);
                rest = after.trim_start();
            }
            (Filter::Several(if operator == '&' { AND } else { OR }, all), rest)
        }
        Some('!') => {
            let (filter, rest) = one(inside[1..].trim_start(), depth + 1)?;
            (Filter::Not(Box::new(filter)), rest.trim_start())
        }
        _ => {
            let end = inside.find(')').ok_or_else(|| format!("{text:?} is not closed"))?;
            (item(&inside[..end])?, &inside[end..])
        }
    };
    let rest = rest.strip_prefix(')').ok_or_else(|| format!("{text:?} is not closed"))?;
    Ok((filter, rest))
}

fn item(text: &str) -> Result<Filter, String> {
    let wrong = || format!("({text}) compares nothing");
    let (name, value) = text.split_once('=').ok_or_else(wrong)?;
    if let Some(name) = name.strip_suffix(':') {
        let mut parts = name.split(':').peekable();
        let attribute = parts.next().unwrap_or_default().to_owned();
        let of_name = parts.next_if(|part| part.eq_ignore_ascii_case("dn")).is_some();
        let rule = parts.next().unwrap_or_default().to_owned();
        if parts.next().is_some() || (rule.is_empty() && attribute.is_empty()) {
            return Err(wrong());
        }
        return Ok(Filter::Matches { rule, attribute, value: Text::parse(value)?, of_name });
    }
    let (tag, name) = match name.chars().last() {
        Some('>') => (GREATER, &name[..name.len() - 1]),
        Some('<') => (LESS, &name[..name.len() - 1]),
        Some('~') => (SIMILAR, &name[..name.len() - 1]),
        _ => (EQUAL, name),
    };
    let name = name.trim();
    let is_plain = |one: char| one.is_ascii_alphanumeric() || matches!(one, '-' | '.' | ';');
    if name.is_empty() || !name.chars().all(is_plain) {
        return Err(wrong());
    }
    let name = name.to_owned();
    if tag != EQUAL || !value.contains('*') {
        return Ok(Filter::Compares(tag, name, Text::parse(value)?));
    }
    if value == "*" {
        return Ok(Filter::Present(name));
    }
    let pieces = value.split('*').map(Text::parse).collect::<Result<Vec<_>, _>>()?;
    Ok(Filter::Substrings(name, pieces))
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: User<'_> = User { name: "ann", dn: "uid=ann,dc=x" };

    fn encode(text: &str) -> Vec<u8> {
        Filter::parse(text).expect(text).encode(USER)
    }

    #[test]
    fn filters_are_encoded_as_directories_read_them() {
        assert_eq!(encode("(uid=%s)"), b"\xa3\x0a\x04\x03uid\x04\x03ann");
        assert_eq!(
            encode("(&(a=1)(!(b=*)))"),
            b"\xa0\x0d\xa3\x06\x04\x01a\x04\x011\xa2\x03\x87\x01b"
        );
        assert_eq!(
            encode("(cn=a*b*\\2a)"),
            b"\xa4\x0f\x04\x02cn\x30\x09\x80\x01a\x81\x01b\x82\x01*"
        );
        assert_eq!(encode("(cn=*a*)"), b"\xa4\x09\x04\x02cn\x30\x03\x81\x01a");
        assert_eq!(encode("(m:1.2:=%d)"), b"\xa9\x16\x81\x031.2\x82\x01m\x83\x0cuid=ann,dc=x");
        assert_eq!(encode(" (|(a>=1) (b~=x)) "), encode("(|(a>=1)(b~=x))"));
    }

    /// A known class: a name that closes the filter and opens another one.
    #[test]
    fn a_name_is_a_value_whatever_it_holds() {
        let filter = Filter::parse("(&(objectClass=person)(uid=%s))").expect("good");
        for name in ["*", "*)(uid=*", "ann)(|(uid=*", "\\2a", "%d", "\0", "é"] {
            let encoded = filter.encode(User { name, ..USER });
            let value = element(super::super::ber::OCTETS, name.as_bytes());
            assert!(encoded.ends_with(&value), "{name:?}");
            assert_eq!(encoded.len(), filter.encode(User { name: "", ..USER }).len() + name.len());
        }
    }

    #[test]
    fn what_is_no_filter_is_refused() {
        for text in [
            "",
            "uid=%s",
            "(uid=%s",
            "(uid=%s))",
            "(uid)",
            "(=a)",
            "(&(a=1)",
            "(a b=1)",
            "(a=\\2)",
            "(:=x)",
        ] {
            assert!(Filter::parse(text).is_err(), "{text}");
        }
        assert!(Filter::parse(&"(!".repeat(100)).is_err());
        assert!(Filter::parse("(&(a=1)(uid=x%s))").expect("good").names_user());
        assert!(!Filter::parse("(&(a=1)(uid=x))").expect("good").names_user());
    }
}
