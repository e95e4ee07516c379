//! The catalogue of settings: their MinIO names, defaults, effects and help texts.

mod brokers;

use crate::value_format::ValueFormat;
use crate::value_format::ValueFormat::{Count, Name, Number, OneOf, Span, Switch, Text};

/// The effect of a non-default value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// What its variable of the environment does.
    Here,
    /// Nothing; its description says why.
    Nothing,
    /// Nothing, and it is shown only where it was set: MinIO takes no export that names it.
    Retired,
    /// It asks for something that is not here, and is refused.
    Refused,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Setting {
    pub key: &'static str,
    /// As `mc` shows it where it was not set.
    pub usual: &'static str,
    pub effect: Effect,
    /// The value is stored encrypted and appears only in exports.
    pub is_secret: bool,
    pub form: ValueFormat,
    pub description: &'static str,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Subsystem {
    pub name: &'static str,
    pub description: &'static str,
    pub settings: &'static [Setting],
}

const fn here(key: &'static str, usual: &'static str, description: &'static str) -> Setting {
    Setting { key, usual, effect: Effect::Here, is_secret: false, form: Text, description }
}

const fn secret(key: &'static str, effect: Effect, description: &'static str) -> Setting {
    Setting { key, usual: "", effect, is_secret: true, form: Text, description }
}

/// It has nothing to act on here, for this reason.
const fn idle(key: &'static str, usual: &'static str, description: &'static str) -> Setting {
    Setting { key, usual, effect: Effect::Nothing, is_secret: false, form: Text, description }
}

const fn display_only(key: &'static str, usual: &'static str) -> Setting {
    idle(key, usual, "the value is only stored and displayed")
}

/// Older scripts and consoles still set it.
const fn retired(key: &'static str) -> Setting {
    Setting { effect: Effect::Retired, ..idle(key, "", "deprecated by MinIO") }
}

const NO_REPLICATION: &str = "replication adapts its concurrency to each target";
const TRANSITIONS: &str = "each erasure set transitions up to 64 versions at a time per tier";
const NO_EVENTS: &str = "the scrub emits no events";
const NO_JOBS: &str = "batch jobs are not supported";
const MAKES_WAY: &str = "the scrub throttles itself by its read latency; see scanner speed";
const OWN_HEADERS: &str = "the console has fixed headers";

const fn fixed(key: &'static str, usual: &'static str) -> Setting {
    let description = "the only supported value is";
    Setting { key, usual, effect: Effect::Refused, is_secret: false, form: Text, description }
}

/// A setting of every subsystem, shown only where it is set.
pub const COMMENT: Setting = display_only("comment", "");

/// The subsystems whose targets receive bucket events, and the last part of their ARNs.
pub const EVENT_TARGETS: [(&str, &str); 7] = [
    ("notify_amqp", "amqp"),
    ("notify_kafka", "kafka"),
    ("notify_mqtt", "mqtt"),
    ("notify_nats", "nats"),
    ("notify_postgres", "postgresql"),
    ("notify_redis", "redis"),
    ("notify_webhook", "webhook"),
];
/// The keys that say where a target is. Each subsystem of targets has one.
const ADDRESS_KEYS: [&str; 6] =
    ["address", "broker", "brokers", "connection_string", "endpoint", "url"];
/// The keys whose variables MinIO has given other names.
const VARIABLE_NAMES: [(&str, &str); 3] = [
    ("compression_codec", "producer_compression_codec"),
    ("compression_level", "producer_compression_level"),
    ("publisher_confirms", "publishing_confirms"),
];
/// MinIO's defaults.
pub const COMPRESSED_EXTENSIONS: &str = ".txt,.log,.csv,.json,.tar,.xml,.bin";
pub const COMPRESSED_MIME_TYPES: &str =
    "text/*,application/json,application/xml,binary/octet-stream";
const TARGET_CHARACTERS_MAX: usize = 64;

const WEBHOOK: [Setting; 12] = [
    here("enable", "", "off disables the target"),
    here("endpoint", "", "URL that entries are posted to"),
    secret("auth_token", Effect::Here, "value of the Authorization header"),
    fixed("client_cert", ""),
    fixed("client_key", ""),
    fixed("proxy", ""),
    here("batch_size", "1", "maximum entries per request, one per line"),
    here("queue_size", "100000", "maximum queued entries per node; further entries are dropped"),
    here("queue_dir", "", "directory on each node that keeps queued entries across restarts"),
    here("max_retry", "0", "maximum retries after the first attempt; 0 for unlimited"),
    here("retry_interval", "3s", "initial delay between attempts; it grows to one minute"),
    here(
        "http_timeout",
        "5s",
        "timeout of each attempt; the default applies only to a lack of progress",
    ),
];

pub(crate) const SUBSYSTEMS: &[Subsystem] = &[
    Subsystem {
        name: "site",
        description: "name and region of the deployment",
        settings: &[
            display_only("name", "").of(Name),
            here(
                "region",
                "",
                "region that clients must sign for; by default any region is accepted",
            )
            .of(Name),
        ],
    },
    Subsystem {
        name: "region",
        description: "legacy region setting",
        settings: &[here(
            "name",
            "",
            "region that clients must sign for, if site region is not set",
        )
        .of(Name)],
    },
    Subsystem {
        name: "api",
        description: "request limits, CORS and expiry of idle multipart uploads",
        settings: &[
            here(
                "requests_max",
                "0",
                "maximum concurrent S3 requests, divided among the nodes; 0 for unlimited",
            )
            .of(Count),
            idle(
                "cluster_deadline",
                "10s",
                "health checks use the node's current state and never wait",
            )
            .of(Span),
            here("cors_allow_origin", "*", "comma-separated origins allowed to make CORS requests"),
            idle("remote_transport_deadline", "2h", "requests are never proxied to another server")
                .of(Span),
            idle("list_quorum", "strict", "listings always read from a quorum")
                .of(OneOf(&["strict", "optimal", "reduced", "disk", "auto"])),
            idle("replication_priority", "auto", NO_REPLICATION)
                .of(OneOf(&["slow", "fast", "auto"])),
            idle("replication_max_workers", "500", NO_REPLICATION).of(Count),
            idle("replication_max_lrg_workers", "10", NO_REPLICATION).of(Count),
            idle("transition_workers", "100", TRANSITIONS).of(Count),
            here(
                "stale_uploads_cleanup_interval",
                "6h",
                "interval between scans for idle multipart uploads",
            ),
            here(
                "stale_uploads_expiry",
                "24h",
                "idle time after which a multipart upload is aborted",
            ),
            idle(
                "delete_cleanup_interval",
                "5m",
                "there is no trash: compaction reclaims deleted space",
            )
            .of(Span),
            retired("disable_odirect").of(Switch),
            idle("odirect", "on", "direct I/O is used wherever the file system supports it")
                .of(Switch),
            fixed("gzip_objects", "off"),
            here("root_access", "on", "off refuses requests of root and of its access keys")
                .of(OneOf(&["on", "off"])),
            idle("sync_events", "off", "requests never wait for event delivery").of(Switch),
            fixed("object_max_versions", "9223372036854775807"),
            retired("requests_deadline").of(Span),
            retired("ready_deadline").of(Span),
            retired("replication_workers").of(Count),
            retired("replication_failed_workers").of(Count),
        ],
    },
    Subsystem {
        name: COMPAT,
        description: "behaviour of MinIO that differs from S3",
        settings: &[
            here("drop_leading_slash", "off", "on ignores slashes at the start of an object key")
                .of(Switch),
            here(
                "minio_policies",
                "off",
                "on evaluates bucket and identity policies by MinIO's rules",
            )
            .of(Switch),
            here(
                "s3_bucket_resources",
                "off",
                "on lets bucket/* in a policy allow nothing on the bucket itself, as in S3",
            )
            .of(Switch),
            here(
                "s3_lifecycle",
                "off",
                "on applies S3's lifecycle semantics to buckets from MinIO",
            )
            .of(Switch),
            here(
                "minio_metadata",
                "off",
                "on keeps x-minio-meta- headers, and does not apply RFC 2047 to metadata",
            )
            .of(Switch),
            here(
                "minio_responses",
                "off",
                "on answers reads with MinIO's status codes, headers and part numbers",
            )
            .of(Switch),
        ],
    },
    Subsystem {
        name: "storage_class",
        description: "parity of newly written objects",
        settings: &[
            here("standard", "", "parity of STANDARD, such as EC:4"),
            here("rrs", "", "parity of REDUCED_REDUNDANCY, such as EC:2"),
            idle(
                "optimize",
                "availability",
                "parity is never raised for offline drives; their shards are healed later",
            )
            .of(OneOf(&["availability", "capacity"])),
            idle("inline_block", "", "the drive format fixes the size limit for inline objects"),
        ],
    },
    Subsystem {
        name: "heal",
        description: "healing and scrubbing of drives",
        settings: &[
            here(
                "bitrotscan",
                "on",
                "on, off, or the duration of a scrub pass in months, such as 12m",
            ),
            idle("max_sleep", "250ms", MAKES_WAY).of(Span),
            idle("max_io", "100", MAKES_WAY).of(Count),
            here(
                "drive_workers",
                "",
                "objects, and MiB of shards, in flight for each drive that is healed or rebalanced",
            )
            .of(Count),
        ],
    },
    Subsystem {
        name: "scanner",
        description: "speed of scrubbing and lifecycle processing",
        settings: &[
            here("speed", "default", "slowest, slow, default, fast or fastest")
                .of(OneOf(&["fastest", "fast", "default", "slow", "slowest"])),
            idle("idle_speed", "", MAKES_WAY).of(Switch),
            idle("alert_excess_versions", "100", NO_EVENTS).of(Count),
            idle("alert_excess_folders", "50000", NO_EVENTS).of(Count),
            retired("delay").of(Number),
            retired("max_wait").of(Span),
            retired("cycle").of(Span),
        ],
    },
    Subsystem {
        name: "drive",
        description: "drive timeouts",
        settings: &[idle(
            "max_timeout",
            "30s",
            "a drive's latency is judged relative to the other drives",
        )
        .of(Span)],
    },
    Subsystem {
        name: "compression",
        description: "compression of new objects on the drives",
        settings: &[
            here("enable", "off", "on compresses the objects that the lists select").of(Switch),
            here("allow_encryption", "off", "on also compresses encrypted objects").of(Switch),
            here(
                "extensions",
                COMPRESSED_EXTENSIONS,
                "comma-separated endings of keys, such as .log or *.log",
            ),
            here(
                "mime_types",
                COMPRESSED_MIME_TYPES,
                "comma-separated content types; if both lists are empty, they select all objects",
            ),
        ],
    },
    Subsystem {
        name: READ_COPIES,
        description: "whole copies of small objects that are read repeatedly, in the drives' free space",
        settings: &[here("enable", "on", "off drops the read copies, and makes no more").of(Switch)],
    },
    Subsystem {
        name: "identity_openid",
        description: "sign-in through an OpenID Connect provider",
        settings: &[
            here("enable", "", "off disables the provider and ends its sessions"),
            here("display_name", "", "provider name shown on the sign-in page"),
            here(
                "config_url",
                "",
                "URL of the discovery document: https://…/.well-known/openid-configuration",
            ),
            here("client_id", "", "client ID that tokens must be issued for"),
            secret(
                "client_secret",
                Effect::Here,
                "client secret for redeeming authorization codes in browser sign-in",
            ),
            here("claim_name", "policy", "token claim that lists the user's policies"),
            here("claim_userinfo", "", "on also reads claims from the userinfo endpoint"),
            here("role_policy", "", "policies for all users of the provider, instead of a claim"),
            here("claim_prefix", "", "prefix added to claim_name"),
            here("redirect_uri", "", "callback URL for browser sign-in: https://…/oauth_callback"),
            here(
                "redirect_uri_dynamic",
                "off",
                "on builds the callback URL from the host that the browser requested",
            ),
            here("scopes", "", "scopes requested in browser sign-in, such as openid,profile,email"),
            display_only("vendor", ""),
            display_only("keycloak_realm", ""),
            display_only("keycloak_admin_url", ""),
            display_only("user_readable_claim", ""),
            display_only("user_id_claim", ""),
        ],
    },
    Subsystem {
        name: "identity_ldap",
        description: "sign-in through an LDAP directory",
        settings: &[
            here("enable", "", "off disables LDAP sign-in and ends its sessions"),
            here("server_addr", "", "host and port of the LDAP server; the default port is 636"),
            fixed("srv_record_name", ""),
            here(
                "user_dn_search_base_dn",
                "",
                "semicolon-separated base DNs for user searches, such as ou=people,dc=corp",
            ),
            here(
                "user_dn_search_filter",
                "",
                "filter that finds a user by login name, such as (uid=%s)",
            ),
            display_only("user_dn_attributes", ""),
            here(
                "group_search_filter",
                "",
                "filter that finds a user's groups, such as (member=%d)",
            ),
            here("group_search_base_dn", "", "base DNs for group searches"),
            here("tls_skip_verify", "off", "on skips verification of the server's certificate"),
            here("server_insecure", "off", "on connects without TLS"),
            here("server_starttls", "off", "on upgrades a plain connection with StartTLS"),
            here("lookup_bind_dn", "", "DN of the account used for lookups"),
            secret("lookup_bind_password", Effect::Here, "password of the lookup account"),
        ],
    },
    Subsystem {
        name: "audit_webhook",
        description: "webhook that receives an audit entry for each request",
        settings: &WEBHOOK,
    },
    Subsystem {
        name: "logger_webhook",
        description: "webhook that receives logged warnings and errors",
        settings: &WEBHOOK,
    },
    Subsystem {
        name: "notify_webhook",
        description: "webhook that receives bucket events",
        settings: &[
            here("enable", "", "off disables the target"),
            here("endpoint", "", "URL that events are posted to"),
            secret("auth_token", Effect::Here, "a bearer token, or a scheme and a token"),
            here("queue_limit", "0", "maximum queued events per node; 0 means 100000").of(Count),
            here(
                "queue_dir",
                "",
                "directory on each node that keeps the events of reads across restarts",
            ),
            fixed("client_cert", ""),
            fixed("client_key", ""),
        ],
    },
    brokers::AUDIT_KAFKA,
    brokers::AMQP,
    brokers::KAFKA,
    brokers::MQTT,
    brokers::NATS,
    brokers::POSTGRES,
    brokers::REDIS,
    Subsystem {
        name: "subnet",
        description: "MinIO's support service, which this server never contacts",
        settings: &[fixed("license", ""), fixed("api_key", ""), fixed("proxy", "")],
    },
    Subsystem {
        name: "callhome",
        description: "MinIO's support service, which this server never contacts",
        settings: &[
            fixed("enable", "off"),
            idle("frequency", "24h", "this server never calls home").of(Span),
        ],
    },
    Subsystem {
        name: "batch",
        description: "batch jobs",
        settings: &[
            idle("replication_workers_wait", "0ms", NO_JOBS).of(Span),
            idle("keyrotation_workers_wait", "0ms", NO_JOBS).of(Span),
            idle("expiration_workers_wait", "0ms", NO_JOBS).of(Span),
        ],
    },
    Subsystem {
        name: "ilm",
        description: "lifecycle workers",
        settings: &[
            idle("transition_workers", "100", TRANSITIONS).of(Count),
            idle("expiration_workers", "100", "scanner speed sets the pace of expiry").of(Count),
        ],
    },
    Subsystem {
        name: "browser",
        description: "HTTP headers of the console",
        settings: &[
            idle("csp_policy", "", OWN_HEADERS),
            idle("hsts_seconds", "0", OWN_HEADERS).of(Count),
            idle("hsts_include_subdomains", "off", OWN_HEADERS).of(Switch),
            idle("hsts_preload", "off", OWN_HEADERS).of(Switch),
            idle("referrer_policy", "strict-origin-when-cross-origin", OWN_HEADERS),
        ],
    },
];

/// MinIO's subsystems for what this server does not have. They are off, and stay so.
const ABSENT: [&str; 8] = [
    "etcd",
    "identity_plugin",
    "identity_tls",
    "lambda_webhook",
    "notify_elasticsearch",
    "notify_mysql",
    "notify_nsq",
    "policy_plugin",
];

/// Whether `subsystem` or `subsystem:target` names an unsupported MinIO subsystem.
pub(crate) fn is_absent(name: &str) -> bool {
    ABSENT.contains(&name.split_once(':').map_or(name, |(subsystem, _)| subsystem))
}

pub fn subsystems() -> &'static [Subsystem] {
    SUBSYSTEMS
}

/// Looks up a subsystem by name.
pub fn subsystem(name: &str) -> Option<&'static Subsystem> {
    SUBSYSTEMS.iter().find(|subsystem| subsystem.name == name)
}

/// A group of settings: a subsystem or one of its targets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Section<'a> {
    pub subsystem: &'static Subsystem,
    /// Empty for the subsystem itself.
    pub target: &'a str,
}

impl<'a> Section<'a> {
    /// `subsystem` or `subsystem:target`; `_` is the subsystem itself.
    pub fn parse(name: &'a str) -> Option<Self> {
        let (name, target) = name.split_once(':').unwrap_or((name, ""));
        Self::of(name, target)
    }

    pub fn of(name: &str, target: &'a str) -> Option<Self> {
        let subsystem = subsystem(name)?;
        let target = if target == "_" { "" } else { target };
        let is_plain = |one: char| one.is_ascii_alphanumeric() || matches!(one, '-' | '_' | '.');
        let is_name = target.len() <= TARGET_CHARACTERS_MAX && target.chars().all(is_plain);
        let is_there = target.is_empty() || (subsystem.has_targets() && is_name);
        is_there.then_some(Self { subsystem, target })
    }

    /// As operators write it.
    pub fn name(&self) -> String {
        let name = self.subsystem.name;
        if self.target.is_empty() { name.to_owned() } else { format!("{name}:{}", self.target) }
    }

    /// The setting's environment variable, without its prefix.
    pub fn variable(&self, setting: &Setting) -> String {
        let name =
            format!("{}_{}", self.subsystem.name, setting.variable_key()).to_ascii_uppercase();
        if self.target.is_empty() { name } else { format!("{name}_{}", self.target) }
    }
}

/// Whether an environment variable, without its prefix, corresponds to a setting that has an
/// effect.
pub fn is_variable(name: &str) -> bool {
    let mut found = SUBSYSTEMS.iter().filter_map(|subsystem| subsystem.of_variable(name));
    found.any(|(setting, _)| setting.has_effect())
}

impl Subsystem {
    pub fn setting(&self, key: &str) -> Option<&'static Setting> {
        self.settings.iter().chain([&COMMENT]).find(|setting| setting.key == key)
    }

    pub fn has_targets(&self) -> bool {
        self.name == "identity_openid" || self.address().is_some()
    }

    /// The setting without which a target of events, audit entries or the log is off.
    pub fn address(&self) -> Option<&'static Setting> {
        self.settings.iter().find(|setting| ADDRESS_KEYS.contains(&setting.key))
    }

    pub fn is_broker(&self) -> bool {
        self.address().is_some_and(|address| address.key != "endpoint")
    }

    pub fn is_of_events(&self) -> bool {
        EVENT_TARGETS.iter().any(|(name, _)| *name == self.name)
    }

    /// The setting and target that an environment variable sets.
    pub fn of_variable<'a>(&self, name: &'a str) -> Option<(&'static Setting, &'a str)> {
        let behind = |name: &'a str, word: &str| {
            let (head, rest) = name.split_at_checked(word.len())?;
            head.eq_ignore_ascii_case(word).then_some(rest)
        };
        let name = behind(name, self.name)?.strip_prefix('_')?;
        let found = self.settings.iter().filter_map(|setting| {
            let rest = behind(name, setting.variable_key())?;
            let target = if rest.is_empty() { rest } else { rest.strip_prefix('_')? };
            (target.is_empty() || self.has_targets()).then_some((setting, target))
        });
        // REDIRECT_URI_DYNAMIC is no redirect_uri of a target DYNAMIC.
        found.max_by_key(|(setting, _)| setting.key.len())
    }
}

impl Setting {
    const fn of(self, form: ValueFormat) -> Self {
        Self { form, ..self }
    }

    fn variable_key(&self) -> &'static str {
        VARIABLE_NAMES.iter().find(|(key, _)| *key == self.key).map_or(self.key, |(_, name)| name)
    }

    /// The value type and description that `mc` shows.
    pub fn help(&self) -> (&'static str, String) {
        let Self { description, usual, .. } = self;
        let text = match self.effect {
            Effect::Here => (*description).to_owned(),
            Effect::Nothing | Effect::Retired => format!("no effect: {description}"),
            Effect::Refused => format!("{description} {usual:?}"),
        };
        (self.form.name(), text)
    }

    pub fn is_fixed(&self) -> bool {
        self.effect == Effect::Refused
    }

    pub fn has_effect(&self) -> bool {
        self.effect == Effect::Here
    }
}

pub const COMPAT: &str = "compat";
/// The settings with which clients get MinIO's responses.
pub const LIKE_MINIO: &str =
    "compat drop_leading_slash=on minio_policies=on minio_metadata=on minio_responses=on";
pub const READ_COPIES: &str = "read_copies";
/// The subsystems that MinIO and release 0.2.0 do not have.
pub const OWN_SUBSYSTEMS: [&str; 2] = [COMPAT, READ_COPIES];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_name_settings_and_targets() {
        let openid = subsystem("identity_openid").expect("it is there");
        let of = |name| openid.of_variable(name).map(|(setting, target)| (setting.key, target));
        assert_eq!(of("IDENTITY_OPENID_CLIENT_ID"), Some(("client_id", "")));
        assert_eq!(of("IDENTITY_OPENID_CLIENT_ID_dex_1"), Some(("client_id", "dex_1")));
        assert_eq!(of("IDENTITY_OPENID_REDIRECT_URI_DYNAMIC"), Some(("redirect_uri_dynamic", "")));
        assert_eq!(of("IDENTITY_OPENID_CLIENT"), None);
        assert_eq!(of("SITE_REGION"), None);
        let site = subsystem("site").expect("it is there");
        assert_eq!(site.of_variable("SITE_REGION_X"), None, "it is there once");
        for subsystem in SUBSYSTEMS {
            for setting in subsystem.settings {
                let name = Section { subsystem, target: "" }.variable(setting);
                assert_eq!(subsystem.of_variable(&name), Some((setting, "")), "{name}");
            }
        }
    }

    #[test]
    fn sections_are_named_as_with_minio() {
        let name = |text| Section::parse(text).map(|section| section.name());
        assert_eq!(name("api").as_deref(), Some("api"));
        assert_eq!(name("site:_").as_deref(), Some("site"));
        assert_eq!(name("identity_openid:dex").as_deref(), Some("identity_openid:dex"));
        for strange in ["api:x", "identity_openid:a b", "identity_openid:a:b", "", ":x"] {
            assert_eq!(name(strange), None, "{strange}");
        }
    }
}
