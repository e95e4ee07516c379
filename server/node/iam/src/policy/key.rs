//! Condition keys, their value types, and their values for one request. The caller fills in
//! [`ConditionValues`]. This module reads no headers, so a header cannot pose as a condition key.

use std::borrow::Cow;
use std::net::IpAddr;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A key's value type, which determines the operators that apply to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Text,
    /// Any number of texts.
    Texts,
    Arn,
    Number,
    Date,
    Flag,
    Address,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Named(Name),
    ExistingObjectTag(String),
    RequestObjectTag(String),
    /// MinIO's meaning of `aws:PrincipalType`, which distinguishes a user from its access keys.
    /// Policies cannot name it.
    TypeOfCredentials,
}

macro_rules! names {
    ($($name:ident = $text:literal $kind:ident,)*) => {
        /// The condition keys that have a fixed name.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Name { $($name,)* }

        impl Name {
            const ALL: &[Self] = &[$(Self::$name,)*];

            pub fn text(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            fn kind(self) -> Kind {
                match self { $(Self::$name => Kind::$kind,)* }
            }
        }
    };
}

names! {
    CurrentTime = "aws:CurrentTime" Date,
    EpochTime = "aws:EpochTime" Date,
    Groups = "aws:groups" Texts,
    PrincipalArn = "aws:PrincipalArn" Arn,
    PrincipalType = "aws:PrincipalType" Text,
    Referer = "aws:Referer" Text,
    SecureTransport = "aws:SecureTransport" Flag,
    SourceIp = "aws:SourceIp" Address,
    UserAgent = "aws:UserAgent" Text,
    UserId = "aws:userid" Text,
    UserName = "aws:username" Text,
    AuthType = "s3:authType" Text,
    Delimiter = "s3:delimiter" Text,
    IfMatch = "s3:if-match" Text,
    IfNoneMatch = "s3:if-none-match" Text,
    LocationConstraint = "s3:LocationConstraint" Text,
    LockDaysLeft = "s3:object-lock-remaining-retention-days" Number,
    LockLegalHold = "s3:object-lock-legal-hold" Text,
    LockMode = "s3:object-lock-mode" Text,
    LockUntil = "s3:object-lock-retain-until-date" Date,
    MaxKeys = "s3:max-keys" Number,
    ObjectCreation = "s3:ObjectCreationOperation" Flag,
    Prefix = "s3:prefix" Text,
    RequestObjectTagKeys = "s3:RequestObjectTagKeys" Texts,
    SignatureAge = "s3:signatureAge" Number,
    SignatureVersion = "s3:signatureversion" Text,
    VersionId = "s3:VersionId" Text,
    Acl = "s3:x-amz-acl" Text,
    ContentSha256 = "s3:x-amz-content-sha256" Text,
    CopySource = "s3:x-amz-copy-source" Text,
    GrantFullControl = "s3:x-amz-grant-full-control" Text,
    GrantRead = "s3:x-amz-grant-read" Text,
    GrantReadAcp = "s3:x-amz-grant-read-acp" Text,
    GrantWrite = "s3:x-amz-grant-write" Text,
    GrantWriteAcp = "s3:x-amz-grant-write-acp" Text,
    MetadataDirective = "s3:x-amz-metadata-directive" Text,
    Encryption = "s3:x-amz-server-side-encryption" Text,
    EncryptionKeyId = "s3:x-amz-server-side-encryption-aws-kms-key-id" Text,
    EncryptionCustomerAlgorithm = "s3:x-amz-server-side-encryption-customer-algorithm" Text,
    StorageClass = "s3:x-amz-storage-class" Text,
    SessionSeconds = "sts:DurationSeconds" Number,
    AccessKeySeconds = "svc:DurationSeconds" Number,
    LdapGroups = "ldap:groups" Texts,
    LdapUser = "ldap:user" Text,
    LdapUserName = "ldap:username" Text,
    TokenGroups = "jwt:groups" Texts,
    TokenAddress = "jwt:address" Text,
    TokenAud = "jwt:aud" Text,
    TokenBirthdate = "jwt:birthdate" Text,
    TokenClientId = "jwt:client_id" Text,
    TokenEmail = "jwt:email" Text,
    TokenFamilyName = "jwt:family_name" Text,
    TokenGender = "jwt:gender" Text,
    TokenGivenName = "jwt:given_name" Text,
    TokenIss = "jwt:iss" Text,
    TokenJti = "jwt:jti" Text,
    TokenMiddleName = "jwt:middle_name" Text,
    TokenName = "jwt:name" Text,
    TokenNickname = "jwt:nickname" Text,
    TokenPhoneNumber = "jwt:phone_number" Text,
    TokenPicture = "jwt:picture" Text,
    TokenPreferredUsername = "jwt:preferred_username" Text,
    TokenProfile = "jwt:profile" Text,
    TokenScope = "jwt:scope" Text,
    TokenSub = "jwt:sub" Text,
    TokenUpn = "jwt:upn" Text,
    TokenWebsite = "jwt:website" Text,
}

const EXISTING_TAG: &str = "s3:ExistingObjectTag/";
const REQUEST_TAG: &str = "s3:RequestObjectTag/";

impl Key {
    /// Whether its value differs between the objects or the S3 requests of one caller.
    pub(super) fn depends_on_request(&self) -> bool {
        match self {
            Self::Named(name) => name.text().starts_with("s3:"),
            Self::ExistingObjectTag(_) | Self::RequestObjectTag(_) => true,
            Self::TypeOfCredentials => false,
        }
    }

    /// Parses a key name case-insensitively. The part after a slash is a tag key.
    pub fn parse(text: &str) -> Option<Self> {
        let tag_of = |prefix: &str| {
            let (head, tag) = text.split_at_checked(prefix.len())?;
            (head.eq_ignore_ascii_case(prefix) && !tag.is_empty()).then(|| tag.to_owned())
        };
        if let Some(tag) = tag_of(EXISTING_TAG) {
            return Some(Self::ExistingObjectTag(tag));
        }
        if let Some(tag) = tag_of(REQUEST_TAG) {
            return Some(Self::RequestObjectTag(tag));
        }
        let same = |name: &&Name| name.text().eq_ignore_ascii_case(text);
        Name::ALL.iter().find(same).map(|name| Self::Named(*name))
    }

    /// As a policy writes it.
    pub(super) fn written(&self) -> String {
        match self {
            Self::Named(name) => name.text().to_owned(),
            Self::ExistingObjectTag(tag) => format!("{EXISTING_TAG}{tag}"),
            Self::RequestObjectTag(tag) => format!("{REQUEST_TAG}{tag}"),
            Self::TypeOfCredentials => Name::PrincipalType.text().to_owned(),
        }
    }

    /// The length of the tag name, if the key has one.
    pub(super) fn tag_bytes(&self) -> usize {
        match self {
            Self::ExistingObjectTag(tag) | Self::RequestObjectTag(tag) => tag.len(),
            Self::Named(_) | Self::TypeOfCredentials => 0,
        }
    }

    pub(super) fn is_existing_tag(&self) -> bool {
        matches!(self, Self::ExistingObjectTag(_))
    }

    pub fn is_request_tag(&self) -> bool {
        matches!(self, Self::RequestObjectTag(_) | Self::Named(Name::RequestObjectTagKeys))
    }

    /// Whether `text` is the key's exact spelling.
    pub(crate) fn is_written(&self, text: &str) -> bool {
        matches!(self, Self::Named(name) if name.text() == text)
    }

    /// Whether the value comes from the request, and not from the caller or its connection.
    pub(crate) fn is_from_request(&self) -> bool {
        match self {
            Self::Named(Name::Referer | Name::UserAgent)
            | Self::ExistingObjectTag(_)
            | Self::RequestObjectTag(_) => true,
            Self::Named(name) => name.text().starts_with("s3:"),
            Self::TypeOfCredentials => false,
        }
    }

    pub fn kind(&self) -> Kind {
        match self {
            Self::Named(name) => name.kind(),
            Self::ExistingObjectTag(_) | Self::RequestObjectTag(_) | Self::TypeOfCredentials => {
                Kind::Text
            }
        }
    }
}

/// The value of a condition key in a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConditionValue {
    Text(Cow<'static, str>),
    /// One at least.
    Texts(Vec<String>),
    Number(i64),
    /// Seconds since 1970.
    Moment(i64),
    Flag(bool),
    Address(IpAddr),
}

/// The condition values of a request. A key without an entry is absent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConditionValues {
    /// Every request fills this list, and few policies read it. A key's last entry counts.
    facts: Vec<(Key, ConditionValue)>,
}

impl ConditionValues {
    /// With room for the values of a usual request.
    pub fn for_request() -> Self {
        Self { facts: Vec::with_capacity(16) }
    }

    /// Sets a key's value. Panics if the type is wrong, because evaluation must not proceed with
    /// it.
    pub fn set(&mut self, key: Key, fact: ConditionValue) {
        let fits = match &fact {
            ConditionValue::Text(_) => matches!(key.kind(), Kind::Text | Kind::Arn),
            ConditionValue::Texts(texts) => key.kind() == Kind::Texts && !texts.is_empty(),
            ConditionValue::Number(_) => key.kind() == Kind::Number,
            ConditionValue::Moment(_) => key.kind() == Kind::Date,
            ConditionValue::Flag(_) => key.kind() == Kind::Flag,
            ConditionValue::Address(_) => key.kind() == Kind::Address,
        };
        assert!(fits, "{key:?} cannot be {fact:?}");
        self.facts.push((key, fact));
    }

    pub fn set_text(&mut self, name: Name, text: impl Into<String>) {
        self.set(Key::Named(name), ConditionValue::Text(Cow::Owned(text.into())));
    }

    pub fn set_constant(&mut self, name: Name, text: &'static str) {
        self.set(Key::Named(name), ConditionValue::Text(Cow::Borrowed(text)));
    }

    /// Adds all values of `others`.
    pub fn extend(&mut self, others: &Self) {
        self.facts.extend_from_slice(&others.facts);
    }

    /// Makes the tags of the request count as the object's own too.
    pub fn repeat_request_tags_as_existing(&mut self) {
        let repeated = self.facts.iter().filter_map(|(key, fact)| match key {
            Key::RequestObjectTag(tag) => Some((Key::ExistingObjectTag(tag.clone()), fact.clone())),
            _ => None,
        });
        let repeated: Vec<_> = repeated.collect();
        self.facts.extend(repeated);
    }

    pub fn remove(&mut self, name: Name) {
        self.facts.retain(|(key, _)| *key != Key::Named(name));
    }

    pub fn get(&self, key: &Key) -> Option<&ConditionValue> {
        self.facts.iter().rfind(|(other, _)| other == key).map(|(_, fact)| fact)
    }

    /// The value of the policy variable for this key; `None` for a multi-valued key.
    pub(crate) fn text_of(&self, key: &Key) -> Option<String> {
        Some(match self.get(key)? {
            ConditionValue::Text(text) => text.to_string(),
            ConditionValue::Texts(_) => return None,
            ConditionValue::Number(number) => number.to_string(),
            ConditionValue::Moment(seconds) if *key == Key::Named(Name::EpochTime) => {
                seconds.to_string()
            }
            ConditionValue::Moment(seconds) => {
                let moment = OffsetDateTime::from_unix_timestamp(*seconds).ok()?;
                moment.format(&Rfc3339).ok()?
            }
            ConditionValue::Flag(flag) => flag.to_string(),
            ConditionValue::Address(address) => address.to_string(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_names_are_case_insensitive_and_tag_names_case_sensitive() {
        assert_eq!(Key::parse("AWS:sourceip"), Some(Key::Named(Name::SourceIp)));
        let tag = |key: &str| Some(Key::ExistingObjectTag(key.to_owned()));
        assert_eq!(Key::parse("s3:existingobjecttag/Team/a"), tag("Team/a"));
        assert_eq!(Key::parse("s3:RequestObjectTag/x"), Some(Key::RequestObjectTag("x".into())));
        for unknown in ["", "aws:", "s3:ExistingObjectTag/", "SourceIp", "aws:username ", "s3:é"] {
            assert_eq!(Key::parse(unknown), None, "{unknown}");
        }
        for name in Name::ALL {
            assert_eq!(Key::parse(name.text()), Some(Key::Named(*name)));
        }
    }

    #[test]
    fn single_valued_keys_expand_to_text_as_variables() {
        let mut facts = ConditionValues::default();
        facts.set_text(Name::UserName, "alice");
        facts.set(Key::Named(Name::CurrentTime), ConditionValue::Moment(1_369_353_600));
        facts.set(Key::Named(Name::EpochTime), ConditionValue::Moment(1_369_353_600));
        facts.set(Key::Named(Name::SecureTransport), ConditionValue::Flag(true));
        facts.set(Key::Named(Name::RequestObjectTagKeys), ConditionValue::Texts(vec!["a".into()]));
        let text = |name| facts.text_of(&Key::Named(name));
        assert_eq!(text(Name::UserName).as_deref(), Some("alice"));
        assert_eq!(text(Name::CurrentTime).as_deref(), Some("2013-05-24T00:00:00Z"));
        assert_eq!(text(Name::EpochTime).as_deref(), Some("1369353600"));
        assert_eq!(text(Name::SecureTransport).as_deref(), Some("true"));
        assert_eq!(text(Name::RequestObjectTagKeys), None);
        assert_eq!(text(Name::Prefix), None);
    }

    #[test]
    #[should_panic(expected = "cannot be")]
    fn setting_a_value_of_the_wrong_type_panics() {
        ConditionValues::default().set_text(Name::SourceIp, "10.0.0.1");
    }
}
