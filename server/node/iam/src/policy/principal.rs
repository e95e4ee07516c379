//! Parses and matches the principals of a policy statement.

use super::document::{Effect, texts};
use super::json::Json;

/// The account ID of the deployment in ARNs.
pub const ACCOUNT: &str = "000000000000";

/// A caller other than root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Caller {
    Anonymous,
    /// Of this name, which is the access key.
    User(String),
}

impl Caller {
    pub fn arn(&self) -> Option<String> {
        match self {
            Self::Anonymous => None,
            Self::User(name) => Some(["arn:aws:iam:::user/", name].concat()),
        }
    }
}

/// Describes the names that [`is_user_name`] accepts, for messages.
pub const USER_NAMES: &str = "3 to 128 bytes of letters, digits, characters beyond ASCII and any of + = . @ _ - : ! # % & ' ( ) ^ | ~";

/// Whether `name` is a valid user name. Names are compared byte for byte. They exclude slashes,
/// which would nest one home folder in another; commas and spaces, which end a credential; and the
/// wildcard and variable characters of policies.
pub fn is_user_name(name: &str) -> bool {
    let fits = |one: char| match one.is_ascii() {
        true => one.is_ascii_alphanumeric() || "+=.@_-:!#%&'()^|~".contains(one),
        // The last stands for bytes that were no text.
        false => !one.is_control() && !one.is_whitespace() && one != char::REPLACEMENT_CHARACTER,
    };
    (3..=128).contains(&name.len()) && name.chars().all(fits)
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Principals {
    who: PrincipalSet,
    /// Everybody but these.
    negated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum PrincipalSet {
    Anybody,
    Users(Vec<String>),
}

impl Principals {
    pub(super) fn memory_bytes(&self) -> usize {
        match &self.who {
            PrincipalSet::Anybody => 0,
            PrincipalSet::Users(names) => {
                names.iter().map(|one| size_of_val(one) + one.len()).sum()
            }
        }
    }

    pub(super) fn parse(value: &Json, negated: bool, effect: Effect) -> Result<Self, String> {
        if negated && effect == Effect::Allow {
            return Err("NotPrincipal is allowed only with the effect Deny".to_owned());
        }
        let listed = match value {
            Json::Text(text) if text == "*" => vec![text.as_str()],
            Json::Object(members) => match &members[..] {
                [(name, listed)] if name == "AWS" => texts(listed, "Principal")?,
                _ => return Err("a Principal must be \"*\" or {\"AWS\": …}".to_owned()),
            },
            _ => return Err("a Principal must be \"*\" or {\"AWS\": …}".to_owned()),
        };
        let mut users = Vec::new();
        let mut anybody = false;
        for text in listed {
            match named(text)? {
                ParsedPrincipal::Anybody => anybody = true,
                ParsedPrincipal::User(name) => users.push(name),
                // Allowing a foreign principal is harmless. Denying one would restrict no caller.
                ParsedPrincipal::Elsewhere if effect == Effect::Allow => {}
                ParsedPrincipal::Elsewhere => {
                    return Err(format!(
                        "the principal {text:?} cannot match any user of this server, so nothing \
                         would be denied"
                    ));
                }
            }
        }
        let who = if anybody { PrincipalSet::Anybody } else { PrincipalSet::Users(users) };
        Ok(Self { who, negated })
    }

    pub(super) fn include(&self, caller: &Caller) -> bool {
        let named = match (&self.who, caller) {
            (PrincipalSet::Anybody, _) => true,
            (PrincipalSet::Users(_), Caller::Anonymous) => false,
            (PrincipalSet::Users(names), Caller::User(name)) => names.contains(name),
        };
        named != self.negated
    }

    /// Whether the principals include anonymous callers.
    pub(super) fn are_public(&self) -> bool {
        self.include(&Caller::Anonymous)
    }
}

enum ParsedPrincipal {
    Anybody,
    User(String),
    Elsewhere,
}

fn named(text: &str) -> Result<ParsedPrincipal, String> {
    let invalid = || {
        format!(
            "the principal {text:?} is not valid: name users as arn:aws:iam:::user/NAME, or \"*\" \
             for everybody"
        )
    };
    if text == "*" {
        return Ok(ParsedPrincipal::Anybody);
    }
    if is_account(text) {
        return if text == ACCOUNT { Err(invalid()) } else { Ok(ParsedPrincipal::Elsewhere) };
    }
    // An ARN that is miswritten is not taken for a name.
    if is_user_name(text) && !text.contains(':') {
        return Ok(ParsedPrincipal::User(text.to_owned()));
    }
    let fields: Vec<&str> = text.splitn(6, ':').collect();
    let ["arn", "aws", "iam", "", account, resource] = fields[..] else { return Err(invalid()) };
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if !account.bytes().all(plain) {
        return Err(invalid());
    }
    if !account.is_empty() && account != ACCOUNT {
        let is_whole = resource == "root" || !resource.contains(['*', '?', '$']);
        return if is_whole { Ok(ParsedPrincipal::Elsewhere) } else { Err(invalid()) };
    }
    match resource.strip_prefix("user/") {
        Some(name) if is_user_name(name) => Ok(ParsedPrincipal::User(name.to_owned())),
        _ => Err(invalid()),
    }
}

fn is_account(text: &str) -> bool {
    text.len() == 12 && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether a Principal is empty or `*`, and so has no effect in an identity policy. MinIO ignores
/// other principals there too. This server rejects them, because the policy would apply to more
/// users than it names.
pub(super) fn is_wildcard_principal(principal: &Json) -> bool {
    match principal {
        Json::Text(name) => name.is_empty() || name == "*",
        Json::List(names) => matches!(&names[..], [only] if is_wildcard_principal(only)),
        Json::Object(kinds) => {
            matches!(&kinds[..], [(kind, names)] if kind == "AWS" && is_wildcard_principal(names))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(json: &str, negated: bool, effect: Effect) -> Result<Principals, String> {
        Principals::parse(&Json::parse(json.as_bytes()).expect("JSON"), negated, effect)
    }

    fn user(name: &str) -> Caller {
        Caller::User(name.to_owned())
    }

    #[test]
    fn principals_match_only_the_callers_that_they_name() {
        let table = [
            (r#""*""#, true, true, true),
            (r#"{"AWS": "*"}"#, true, true, true),
            (r#"{"AWS": ["*"]}"#, true, true, true),
            (r#"{"AWS": "alice"}"#, false, true, false),
            (r#"{"AWS": ["bob", "arn:aws:iam:::user/alice"]}"#, false, true, true),
            (r#"{"AWS": "arn:aws:iam::000000000000:user/alice"}"#, false, true, false),
            (r#"{"AWS": "arn:aws:iam::123456789012:user/alice"}"#, false, false, false),
            (r#"{"AWS": "arn:aws:iam::tenant:root"}"#, false, false, false),
            (r#"{"AWS": "123456789012"}"#, false, false, false),
        ];
        for (json, anonymous, alice, bob) in table {
            let principals = parse(json, false, Effect::Allow).expect(json);
            assert_eq!(principals.include(&Caller::Anonymous), anonymous, "{json}");
            assert_eq!(principals.include(&user("alice")), alice, "{json}");
            assert_eq!(principals.include(&user("bob")), bob, "{json}");
        }
    }

    #[test]
    fn not_principal_matches_all_other_callers_including_anonymous_ones() {
        let others = parse(r#"{"AWS": "alice"}"#, true, Effect::Deny).expect("parses");
        assert!(others.include(&Caller::Anonymous) && others.include(&user("bob")));
        assert!(!others.include(&user("alice")));
        let nobody = parse(r#""*""#, true, Effect::Deny).expect("parses");
        assert!(!nobody.include(&Caller::Anonymous) && !nobody.include(&user("alice")));
    }

    #[test]
    fn invalid_or_unsupported_principals_are_refused() {
        for json in [
            r#""alice""#,
            r#"["*"]"#,
            "1",
            "{}",
            r#"{"AWS": []}"#,
            r#"{"AWS": [1]}"#,
            r#"{"AWS": "*", "Service": "x"}"#,
            r#"{"Service": "logging.s3.amazonaws.com"}"#,
            r#"{"CanonicalUser": "x"}"#,
            r#"{"AWS": "ali*"}"#,
            r#"{"AWS": "000000000000"}"#,
            r#"{"AWS": "arn:aws:iam:::root"}"#,
            r#"{"AWS": "arn:aws:iam:::user/*"}"#,
            r#"{"AWS": "arn:aws:iam::*:user/alice"}"#,
            r#"{"AWS": "arn:aws:iam:::role/alice"}"#,
            r#"{"AWS": "arn:aws:iam:::user/a/b"}"#,
            r#"{"AWS": "arn:aws:sts:::user/alice"}"#,
            r#"{"AWS": "arn:*:iam:::user/alice"}"#,
        ] {
            assert!(parse(json, false, Effect::Allow).is_err(), "{json}");
        }
        let elsewhere = r#"{"AWS": "arn:aws:iam::123456789012:root"}"#;
        assert!(parse(elsewhere, false, Effect::Deny).is_err(), "a denial that denies nobody");
        assert!(parse(elsewhere, true, Effect::Deny).is_err());
        assert!(parse(r#"{"AWS": "alice"}"#, true, Effect::Allow).is_err(), "all but one");
    }
}
