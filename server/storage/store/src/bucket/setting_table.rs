//! Lists the bucket settings that are stored as documents beside the bucket's record, and says for each whether
//! cores cache it, sites share it and an export contains it. A new setting needs only a row here.

/// Where a setting is used besides its own S3 requests.
struct Row {
    /// Part of its key on the drives.
    name: &'static str,
    /// Whether object requests consult it, so that cores cache it.
    is_cached: bool,
    /// Its field in the metadata of replicated sites. Without one, each site has its own.
    site_field: Option<&'static str>,
    /// Its file in an export of bucket metadata.
    file: Option<&'static str>,
}

macro_rules! settings {
    ($($(#[$doc:meta])* $setting:ident: $name:literal, $is_cached:literal, $site_field:expr, $file:expr;)*) => {
        /// They are imported in this order. The public access block follows the policy, which it may forbid.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum BucketSetting { $($(#[$doc])* $setting,)* }

        impl BucketSetting {
            pub const ALL: &[Self] = &[$(Self::$setting,)*];

            const fn row(self) -> Row {
                match self {
                    $(Self::$setting => {
                        Row { name: $name, is_cached: $is_cached, site_field: $site_field, file: $file }
                    })*
                }
            }
        }
    };
}

settings! {
    Policy: "policy", true, Some("policy"), Some("policy.json");
    Tags: "tagging", false, Some("tags"), Some("tagging.xml");
    Cors: "cors", true, None, Some("cors.xml");
    Ownership: "ownership", true, None, Some("ownership.xml");
    PublicAccess: "public-access", true, Some("public-access"), Some("public-access.xml");
    /// `SSE-C` or `NONE`. An export has it in the bucket's encryption document.
    BlockedEncryption: "blocked-encryption", true, None, None;
    /// The region that the bucket's creator named.
    CreatedIn: "created-in", false, None, None;
}

impl BucketSetting {
    pub const fn name(self) -> &'static str {
        self.row().name
    }

    pub const fn site_field(self) -> Option<&'static str> {
        self.row().site_field
    }

    pub const fn file(self) -> Option<&'static str> {
        self.row().file
    }

    pub(super) const fn is_cached(self) -> bool {
        self.row().is_cached
    }
}
