//! Parses and writes a bucket's public access block and ownership controls, and names the settings
//! that store configuration documents.

use basalt_encoding::xml::Writer;
use basalt_store::BucketSetting;
use http::HeaderMap;

use super::cors::Rules;
use crate::error::{Code, S3Error};
use crate::xml::{self, malformed};

/// Canned ACLs that grant access to others than the owner.
pub(crate) const ACLS_OF_OTHERS: [&str; 6] = [
    "public-read",
    "public-read-write",
    "authenticated-read",
    "bucket-owner-read",
    "aws-exec-read",
    "log-delivery-write",
];

/// Whether headers ask for a canned ACL that gives something to others.
pub(crate) fn grants_to_others(headers: &HeaderMap) -> bool {
    let acl = headers.get("x-amz-acl").and_then(|acl| acl.to_str().ok());
    acl.is_some_and(|acl| ACLS_OF_OTHERS.contains(&acl))
}

/// Whether `id` is the owner's, or the one that a program has kept from MinIO.
pub(crate) fn is_owner(id: &str) -> bool {
    const OF_MINIO: &str = "02d6176db174dc93cb1b899f7c6078f08654445fe8cf1b6ce98d8855f66bdbf4";
    id == super::request::OWNER_ID || id == OF_MINIO
}

/// Whether the header is a grant that names only the owner, who has every permission already.
pub(crate) fn is_grant_to_owner(headers: &HeaderMap, name: &str) -> bool {
    let names_owner = |grantee: &str| {
        let (kind, id) = grantee.split_once('=').unwrap_or_default();
        kind.trim().eq_ignore_ascii_case("id") && is_owner(id.trim().trim_matches('"'))
    };
    let permission = name.strip_prefix("x-amz-grant-").unwrap_or_default();
    ["full-control", "read", "read-acp", "write", "write-acp"].contains(&permission)
        && headers
            .get_all(name)
            .iter()
            .all(|value| value.to_str().is_ok_and(|it| it.split(',').all(names_owner)))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Configuration {
    Cors,
    Ownership,
    PublicAccess,
}

impl Configuration {
    /// The setting of the bucket that holds it.
    pub const fn setting(self) -> BucketSetting {
        match self {
            Self::Cors => BucketSetting::Cors,
            Self::Ownership => BucketSetting::Ownership,
            Self::PublicAccess => BucketSetting::PublicAccess,
        }
    }

    /// The document as it is kept.
    pub(crate) fn normalize(self, document: &[u8]) -> Result<String, S3Error> {
        Ok(match self {
            Self::Cors => Rules::parse(document)?.document(),
            Self::Ownership => Ownership::parse(document)?.document(),
            Self::PublicAccess => PublicAccess::parse(document)?.document(),
        })
    }

    /// The error for a stored configuration that cannot be parsed. Such a configuration is never
    /// ignored.
    pub fn unreadable(self) -> S3Error {
        let name = self.setting().name();
        let text =
            format!("The bucket's stored configuration '{name}' cannot be parsed; set it again.");
        S3Error::new(Code::InternalError, text)
    }

    pub(crate) fn missing(self) -> S3Error {
        S3Error::of(match self {
            Self::Cors => Code::NoSuchCorsConfiguration,
            Self::Ownership => Code::OwnershipControlsNotFound,
            Self::PublicAccess => Code::NoSuchPublicAccessBlock,
        })
    }
}

/// A bucket's public access block, which overrides policies and ACLs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PublicAccess {
    pub blocks_acls: bool,
    /// There are no public ACLs, so this changes nothing.
    pub ignores_acls: bool,
    pub blocks_policy: bool,
    /// A public policy lets only users in.
    pub restricts: bool,
}

impl PublicAccess {
    const ROOT: &str = "PublicAccessBlockConfiguration";
    const FLAGS: [&str; 4] =
        ["BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets"];

    pub fn parse(document: &[u8]) -> Result<Self, S3Error> {
        let root = xml::parse(document, Self::ROOT)?;
        root.allow(&Self::FLAGS)?;
        let flag = |name: &str| root.flag(name).map(|flag| flag.unwrap_or(false));
        let [blocks_acls, ignores_acls, blocks_policy, restricts] = Self::FLAGS.map(flag);
        Ok(Self {
            blocks_acls: blocks_acls?,
            ignores_acls: ignores_acls?,
            blocks_policy: blocks_policy?,
            restricts: restricts?,
        })
    }

    pub fn document(self) -> String {
        let mut xml = Writer::s3(Self::ROOT);
        let values = [self.blocks_acls, self.ignores_acls, self.blocks_policy, self.restricts];
        for (name, value) in Self::FLAGS.into_iter().zip(values) {
            xml.flag(name, value);
        }
        xml.finish()
    }
}

/// The object ownership setting. The deployment owns all objects, so this only controls whether
/// ACLs may be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    BucketOwnerEnforced,
    BucketOwnerPreferred,
    ObjectWriter,
}

impl Ownership {
    pub const ALL: [Self; 3] =
        [Self::BucketOwnerEnforced, Self::BucketOwnerPreferred, Self::ObjectWriter];

    fn name(self) -> &'static str {
        match self {
            Self::BucketOwnerEnforced => "BucketOwnerEnforced",
            Self::BucketOwnerPreferred => "BucketOwnerPreferred",
            Self::ObjectWriter => "ObjectWriter",
        }
    }

    pub(crate) fn of_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|one| one.name() == name)
    }

    pub fn parse(document: &[u8]) -> Result<Self, S3Error> {
        let root = xml::parse(document, "OwnershipControls")?;
        let named = root.one("Rule")?.word("ObjectOwnership")?.and_then(Self::of_name);
        named.ok_or_else(|| {
            malformed(
                "ObjectOwnership must be BucketOwnerEnforced, BucketOwnerPreferred or ObjectWriter",
            )
        })
    }

    pub fn document(self) -> String {
        let mut xml = Writer::s3("OwnershipControls");
        xml.element("Rule", |xml| xml.text("ObjectOwnership", self.name()));
        xml.finish()
    }
}

/// The setting of a bucket that holds its policy.
pub(crate) const POLICY: &str = BucketSetting::Policy.name();

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_understood_or_refused() {
        let of = |inner: &str| {
            let root = "PublicAccessBlockConfiguration";
            PublicAccess::parse(format!("<{root}>{inner}</{root}>").as_bytes()).ok()
        };
        let all = PublicAccess {
            blocks_acls: true,
            ignores_acls: true,
            blocks_policy: true,
            restricts: true,
        };
        assert_eq!(of(""), Some(PublicAccess::default()));
        let restricts = PublicAccess { restricts: true, ..PublicAccess::default() };
        assert_eq!(of("<RestrictPublicBuckets>TRUE</RestrictPublicBuckets>"), Some(restricts));
        assert_eq!(of("<BlockPublicAcls>maybe</BlockPublicAcls>"), None);
        assert_eq!(of("<Other>true</Other>"), None);
        for one in [all, restricts, PublicAccess::default()] {
            assert_eq!(PublicAccess::parse(one.document().as_bytes()), Ok(one));
        }
        for one in Ownership::ALL {
            assert_eq!(Ownership::parse(one.document().as_bytes()), Ok(one));
        }
        for wrong in ["", "<Rule/>", "<Rule><ObjectOwnership>Mine</ObjectOwnership></Rule>"] {
            let document = format!("<OwnershipControls>{wrong}</OwnershipControls>");
            assert!(Ownership::parse(document.as_bytes()).is_err(), "{wrong}");
        }
    }
}
