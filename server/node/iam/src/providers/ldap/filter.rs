//! Parses LDAP search filters (RFC 4515) and encodes them for the server.
//!
//! Client input is never parsed. It replaces `%s` and `%d` in the parsed filter, so it is always a
//! value and cannot inject filter syntax.

use rasn::types::{OctetString, SetOf};
use rasn_ldap::{
    AttributeValueAssertion, Filter as Sent, MatchingRuleAssertion, SubstringChoice,
    SubstringFilter,
};

/// Parsing and encoding recurse once for each level.
const DEPTH_MAX: usize = 32;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Filter {
    And(Vec<Filter>),
    Or(Vec<Filter>),
    Not(Box<Filter>),
    Compares(Comparison, String, Text),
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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Comparison {
    Equal,
    AtLeast,
    AtMost,
    Similar,
}

/// A value with placeholders.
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

/// The values for the placeholders.
#[derive(Clone, Copy, Debug)]
pub(super) struct User<'a> {
    pub(super) name: &'a str,
    pub(super) dn: &'a str,
}

impl Filter {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (filter, rest) = one(text.trim(), 0)?;
        if rest.is_empty() {
            Ok(filter)
        } else {
            Err(format!("unexpected {rest:?} after the filter"))
        }
    }

    /// Whether the filter uses the login name.
    pub(super) fn names_user(&self) -> bool {
        let names = |text: &Text| text.0.contains(&Piece::UserName);
        match self {
            Self::And(all) | Self::Or(all) => all.iter().any(Self::names_user),
            Self::Not(one) => one.names_user(),
            Self::Compares(_, _, value) | Self::Matches { value, .. } => names(value),
            Self::Substrings(_, pieces) => pieces.iter().any(names),
            Self::Present(_) => false,
        }
    }

    /// The attributes of which one must equal the login name. `None` if the filter also uses the
    /// name in another way.
    pub(super) fn naming_attributes(&self) -> Option<Vec<&str>> {
        match self {
            Self::And(all) | Self::Or(all) => {
                Some(all.iter().map(Self::naming_attributes).collect::<Option<Vec<_>>>()?.concat())
            }
            Self::Compares(Comparison::Equal, attribute, value) if value.0 == [Piece::UserName] => {
                Some(vec![attribute])
            }
            other => (!other.names_user()).then(Vec::new),
        }
    }

    /// The filter as it is sent for this user.
    pub(super) fn with(&self, user: User<'_>) -> Sent {
        let each = |all: &[Self]| SetOf::from_vec(all.iter().map(|one| one.with(user)).collect());
        match self {
            Self::And(all) => Sent::And(each(all)),
            Self::Or(all) => Sent::Or(each(all)),
            Self::Not(one) => !one.with(user),
            Self::Compares(comparison, name, value) => {
                let assertion =
                    AttributeValueAssertion::new(name.as_str().into(), value.with(user));
                match comparison {
                    Comparison::Equal => Sent::EqualityMatch(assertion),
                    Comparison::AtLeast => Sent::GreaterOrEqual(assertion),
                    Comparison::AtMost => Sent::LessOrEqual(assertion),
                    Comparison::Similar => Sent::ApproxMatch(assertion),
                }
            }
            Self::Present(name) => Sent::Present(name.as_str().into()),
            Self::Substrings(name, pieces) => {
                let values = pieces.iter().map(|piece| piece.with(user)).enumerate();
                let parts =
                    values.filter(|(_, value)| !value.is_empty()).map(|(at, value)| match at {
                        0 => SubstringChoice::Initial(value),
                        _ if at == pieces.len() - 1 => SubstringChoice::Final(value),
                        _ => SubstringChoice::Any(value),
                    });
                Sent::Substrings(SubstringFilter::new(name.as_str().into(), parts.collect()))
            }
            Self::Matches { rule, attribute, value, of_name } => {
                let [rule, attribute] =
                    [rule, attribute].map(|text| (!text.is_empty()).then(|| text.as_str().into()));
                let assertion =
                    MatchingRuleAssertion::new(rule, attribute, value.with(user), *of_name);
                Sent::ExtensibleMatch(assertion)
            }
        }
    }
}

impl Text {
    fn with(&self, user: User<'_>) -> OctetString {
        let bytes = self.0.iter().map(|piece| match piece {
            Piece::Bytes(bytes) => &bytes[..],
            Piece::UserName => user.name.as_bytes(),
            Piece::UserDn => user.dn.as_bytes(),
        });
        bytes.collect::<Vec<_>>().concat().into()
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
                let wrong =
                    || format!("a backslash in {text:?} is not followed by two hexadecimal digits");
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
    let inside =
        text.strip_prefix('(').ok_or_else(|| format!("{text:?} has no opening parenthesis"))?;
    after_parenthesis(text, inside, depth)
}

/// As [`one`], where `inside` is the part of `text` after the opening parenthesis. As in MinIO and
/// Active Directory, parentheses may be doubled, and left out after `!`.
fn after_parenthesis<'a>(
    text: &str,
    inside: &'a str,
    depth: usize,
) -> Result<(Filter, &'a str), String> {
    if depth > DEPTH_MAX {
        return Err(format!("the filter is nested more than {DEPTH_MAX} levels deep"));
    }
    let (filter, rest) = match inside.chars().next() {
        Some(operator @ ('&' | '|')) => {
            let (mut all, mut rest) = (Vec::new(), inside[1..].trim_start());
            while rest.starts_with('(') {
                let (filter, after) = one(rest, depth + 1)?;
                all.push(filter);
                rest = after.trim_start();
            }
            (if operator == '&' { Filter::And(all) } else { Filter::Or(all) }, rest)
        }
        Some('(') => one(inside, depth + 1)?,
        Some('!') if !inside[1..].trim_start().starts_with('(') => {
            let (filter, rest) = after_parenthesis(text, &inside[1..], depth + 1)?;
            return Ok((Filter::Not(Box::new(filter)), rest));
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
    let wrong = || format!("({text}) is not a valid comparison");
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
    let (comparison, name) = match name.chars().last() {
        Some('>') => (Comparison::AtLeast, &name[..name.len() - 1]),
        Some('<') => (Comparison::AtMost, &name[..name.len() - 1]),
        Some('~') => (Comparison::Similar, &name[..name.len() - 1]),
        _ => (Comparison::Equal, name),
    };
    let name = name.trim();
    let is_plain = |one: char| !one.is_whitespace() && one != '(';
    if name.is_empty() || !name.chars().all(is_plain) {
        return Err(wrong());
    }
    let name = name.to_owned();
    if comparison != Comparison::Equal || !value.contains('*') {
        return Ok(Filter::Compares(comparison, name, Text::parse(value)?));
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
        rasn::ber::encode(&Filter::parse(text).expect(text).with(USER)).expect(text)
    }

    #[test]
    fn filters_are_encoded_as_directories_read_them() {
        assert_eq!(encode("(uid=%s)"), b"\xa3\x0a\x04\x03uid\x04\x03ann");
        // The terms of a set are sorted by their encoding.
        assert_eq!(
            encode("(&(a=1)(!(b=*)))"),
            b"\xa0\x0d\xa2\x03\x87\x01b\xa3\x06\x04\x01a\x04\x011"
        );
        assert_eq!(
            encode("(cn=a*b*\\2a)"),
            b"\xa4\x0f\x04\x02cn\x30\x09\x80\x01a\x81\x01b\x82\x01*"
        );
        assert_eq!(encode("(cn=*a*)"), b"\xa4\x09\x04\x02cn\x30\x03\x81\x01a");
        assert_eq!(encode("(m:1.2:=%d)"), b"\xa9\x16\x81\x031.2\x82\x01m\x83\x0cuid=ann,dc=x");
        assert_eq!(encode("(m:dn:=x)"), b"\xa9\x09\x82\x01m\x83\x01x\x84\x01\xff");
        assert_eq!(["(a>=1)", "(a<=1)", "(a~=1)"].map(|text| encode(text)[0]), [0xa5, 0xa6, 0xa8]);
        assert_eq!(encode("((&((a_b=1))(!c=2)))"), encode("(&(a_b=1)(!(c=2)))"));
        assert_eq!(encode(" (|(a>=1) (b~=x)) "), encode("(|(a>=1)(b~=x))"));
    }

    /// A known class: a name that closes the filter and opens another one.
    #[test]
    fn a_user_name_cannot_inject_filter_syntax() {
        let filter = Filter::parse("(&(objectClass=person)(uid=%s))").expect("good");
        for name in ["*", "*)(uid=*", "ann)(|(uid=*", "\\2a", "%d", "\0", "é"] {
            let equals = |attribute: &str, value: &str| {
                let assertion =
                    AttributeValueAssertion::new(attribute.into(), value.as_bytes().into());
                Sent::EqualityMatch(assertion)
            };
            let expected =
                SetOf::from_vec(vec![equals("objectClass", "person"), equals("uid", name)]);
            assert_eq!(filter.with(User { name, ..USER }), Sent::And(expected), "{name:?}");
        }
    }

    #[test]
    fn malformed_or_too_deeply_nested_filters_are_refused() {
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
        let nested = |depth| format!("{}(a=1){}", "(!".repeat(depth), ")".repeat(depth));
        assert_eq!(encode(&nested(DEPTH_MAX)).len(), 2 * DEPTH_MAX + 8);
        assert!(Filter::parse(&nested(DEPTH_MAX + 1)).expect_err("too deep").contains("32 levels"));
        assert!(Filter::parse("(&(a=1)(uid=x%s))").expect("good").names_user());
        assert!(!Filter::parse("(&(a=1)(uid=x))").expect("good").names_user());
    }
}
