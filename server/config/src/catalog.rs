//! Which settings there are, by MinIO's names, and what each does here.

use crate::value_format::Form;
use crate::value_format::Form::{Count, Name, Number, OneOf, Span, Switch, Text};

/// What another than the usual value does.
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
    /// It is kept sealed, and told to nobody but in an export.
    pub is_secret: bool,
    pub form: Form,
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

const fn told(key: &'static str, usual: &'static str) -> Setting {
    idle(key, usual, "it is only shown to whoever asks")
}

/// Older scripts and consoles still set it.
const fn retired(key: &'static str) -> Setting {
    Setting { effect: Effect::Retired, ..idle(key, "", "MinIO has given it up") }
}

const NO_REPLICATION: &str = "one core replicates, 16 keys at a time";
const TRANSITIONS: &str = "eight versions go to tiers at a time";
const NO_EVENTS: &str = "the scrub makes no events";
const NO_JOBS: &str = "there are no batch jobs";
const MAKES_WAY: &str = "the scrub makes way by how long its reads take; see scanner speed";
const OWN_HEADERS: &str = "the console has fixed headers";

const fn fixed(key: &'static str, usual: &'static str) -> Setting {
    let description = "no other value is possible here";
    Setting { key, usual, effect: Effect::Refused, is_secret: false, form: Text, description }
}

/// Every subsystem has it; it is shown where it was set.
pub const COMMENT: Setting = told("comment", "");

/// Subsystems that can be there several times, as targets with names of their own.
const WITH_TARGETS: [&str; 4] =
    ["audit_webhook", "identity_openid", "logger_webhook", "notify_webhook"];
const TARGET_CHARACTERS_MAX: usize = 64;

const WEBHOOK: [Setting; 12] = [
    here("enable", "", "off switches it off"),
    here("endpoint", "", "the address that documents are posted to"),
    secret("auth_token", Effect::Here, "the value of the header Authorization"),
    fixed("client_cert", ""),
    fixed("client_key", ""),
    fixed("proxy", ""),
    here("batch_size", "1", "documents of one request, each on a line"),
    here("queue_size", "100000", "documents that may wait on a node; what comes then is lost"),
    here("queue_dir", "", "a directory on each node, where documents wait over a restart"),
    here("max_retry", "0", "attempts after the first; 0 for no end"),
    here("retry_interval", "3s", "the first pause between two attempts, which grows to a minute"),
    here("http_timeout", "5s", "how long an attempt may take"),
];

pub(crate) const SUBSYSTEMS: &[Subsystem] = &[
    Subsystem {
        name: "site",
        description: "name and region of the deployment",
        settings: &[
            told("name", "").of(Name),
            here("region", "", "region that clients sign for; any by default").of(Name),
        ],
    },
    Subsystem {
        name: "region",
        description: "the older place of the region",
        settings: &[
            here("name", "", "region that clients sign for, where site names none").of(Name)
        ],
    },
    Subsystem {
        name: "api",
        description: "what clients may ask, and for how long uploads rest",
        settings: &[
            here("requests_max", "0", "S3 requests at once, divided among the nodes; 0 for any")
                .of(Count),
            idle(
                "cluster_deadline",
                "10s",
                "health is told from what a node knows, without waiting",
            )
            .of(Span),
            here(
                "cors_allow_origin",
                "*",
                "origins that browsers may ask from, separated by commas",
            ),
            idle("remote_transport_deadline", "2h", "no request is handed on to another server")
                .of(Span),
            idle("list_quorum", "strict", "listings always ask a quorum")
                .of(OneOf(&["strict", "optimal", "reduced", "disk", "auto"])),
            idle("replication_priority", "auto", NO_REPLICATION)
                .of(OneOf(&["slow", "fast", "auto"])),
            idle("replication_max_workers", "500", NO_REPLICATION).of(Count),
            idle("replication_max_lrg_workers", "10", NO_REPLICATION).of(Count),
            idle("transition_workers", "100", TRANSITIONS).of(Count),
            here(
                "stale_uploads_cleanup_interval",
                "6h",
                "how often it is looked for uploads that rest",
            ),
            here("stale_uploads_expiry", "24h", "how long a multipart upload may rest"),
            idle(
                "delete_cleanup_interval",
                "5m",
                "there is no trash: compaction reclaims deleted space",
            )
            .of(Span),
            retired("disable_odirect").of(Switch),
            idle("odirect", "on", "direct I/O is used wherever a file system has it").of(Switch),
            fixed("gzip_objects", "off"),
            fixed("root_access", "on"),
            idle("sync_events", "off", "no request waits for a target").of(Switch),
            fixed("object_max_versions", "9223372036854775807"),
            retired("requests_deadline").of(Span),
            retired("ready_deadline").of(Span),
            retired("replication_workers").of(Count),
            retired("replication_failed_workers").of(Count),
        ],
    },
    Subsystem {
        name: "storage_class",
        description: "parity of objects that are written from now on",
        settings: &[
            here("standard", "", "parity of STANDARD, as EC:4"),
            here("rrs", "", "parity of REDUCED_REDUNDANCY, as EC:2"),
            idle(
                "optimize",
                "availability",
                "parity is never raised for drives that are away: they get their shards later",
            )
            .of(OneOf(&["availability", "capacity"])),
            idle("inline_block", "", "the format says which objects are small"),
        ],
    },
    Subsystem {
        name: "heal",
        description: "how drives are verified in the background",
        settings: &[
            here("bitrotscan", "on", "on, off, or the months that a pass may take, as 12m"),
            idle("max_sleep", "250ms", MAKES_WAY).of(Span),
            idle("max_io", "100", MAKES_WAY).of(Count),
            idle("drive_workers", "", "a new drive is filled by a fixed number of keys at a time")
                .of(Count),
        ],
    },
    Subsystem {
        name: "scanner",
        description: "how fast drives are verified and lifecycle rules applied",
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
        description: "when a drive is given up",
        settings: &[
            idle("max_timeout", "30s", "a drive is judged by how fast the others answer").of(Span)
        ],
    },
    Subsystem {
        name: "identity_openid",
        description: "people whom a provider of OpenID Connect knows",
        settings: &[
            here("enable", "", "off switches the provider off, and ends its sessions"),
            here("display_name", "", "what browsers are shown as its name"),
            here(
                "config_url",
                "",
                "its discovery document: https://…/.well-known/openid-configuration",
            ),
            here("client_id", "", "for whom its tokens have to be made"),
            secret(
                "client_secret",
                Effect::Here,
                "by which this server redeems the codes of browsers",
            ),
            here("claim_name", "policy", "the claim of a token that names policies"),
            here("claim_userinfo", "", "on takes claims of the provider's userinfo too"),
            here("role_policy", "", "policies of everybody whom it knows, in place of a claim"),
            here("claim_prefix", "", "stands before the claim's name"),
            here("redirect_uri", "", "where browsers come back: https://…/oauth_callback"),
            here(
                "redirect_uri_dynamic",
                "off",
                "on has them come back to the host that they asked",
            ),
            here("scopes", "", "asked for when a browser signs in: openid,profile,email"),
            told("vendor", ""),
            told("keycloak_realm", ""),
            told("keycloak_admin_url", ""),
            told("user_readable_claim", ""),
            told("user_id_claim", ""),
        ],
    },
    Subsystem {
        name: "identity_ldap",
        description: "people whom a directory knows that is asked by LDAP",
        settings: &[
            here("enable", "", "off switches the directory off, and ends its sessions"),
            here("server_addr", "", "host and port; 636 by default"),
            fixed("srv_record_name", ""),
            here(
                "user_dn_search_base_dn",
                "",
                "where people are, as ou=people,dc=corp; several with ;",
            ),
            here("user_dn_search_filter", "", "finds one of them by name, as (uid=%s)"),
            told("user_dn_attributes", ""),
            here("group_search_filter", "", "finds the groups of somebody, as (member=%d)"),
            here("group_search_base_dn", "", "where groups are"),
            here("tls_skip_verify", "off", "on takes whatever certificate the server has"),
            here("server_insecure", "off", "on speaks without TLS"),
            here("server_starttls", "off", "on begins TLS on a plain connection"),
            here("lookup_bind_dn", "", "the account that looks people up"),
            secret("lookup_bind_password", Effect::Here, "its password"),
        ],
    },
    Subsystem {
        name: "audit_webhook",
        description: "where an account of each request is sent",
        settings: &WEBHOOK,
    },
    Subsystem {
        name: "logger_webhook",
        description: "where warnings and errors of the log are sent",
        settings: &WEBHOOK,
    },
    Subsystem {
        name: "notify_webhook",
        description: "where events of buckets are sent",
        settings: &[
            here("enable", "", "off switches it off"),
            here("endpoint", "", "the address that events are posted to"),
            secret("auth_token", Effect::Here, "a bearer token, or a scheme and a token"),
            here("queue_limit", "0", "events that may wait on a node; 0 for 100000").of(Count),
            here("queue_dir", "", "a directory on each node, where events wait over a restart"),
            fixed("client_cert", ""),
            fixed("client_key", ""),
        ],
    },
    Subsystem {
        name: "subnet",
        description: "MinIO's support, which this server does not call",
        settings: &[fixed("license", ""), fixed("api_key", ""), fixed("proxy", "")],
    },
    Subsystem {
        name: "callhome",
        description: "MinIO's support, which this server does not call",
        settings: &[fixed("enable", "off"), idle("frequency", "24h", "nobody is called").of(Span)],
    },
    Subsystem {
        name: "batch",
        description: "jobs in the background",
        settings: &[
            idle("replication_workers_wait", "0ms", NO_JOBS).of(Span),
            idle("keyrotation_workers_wait", "0ms", NO_JOBS).of(Span),
            idle("expiration_workers_wait", "0ms", NO_JOBS).of(Span),
        ],
    },
    Subsystem {
        name: "ilm",
        description: "jobs of lifecycle rules",
        settings: &[
            idle("transition_workers", "100", TRANSITIONS).of(Count),
            idle("expiration_workers", "100", "expiry goes by scanner speed").of(Count),
        ],
    },
    Subsystem {
        name: "browser",
        description: "headers of the console",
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
const ABSENT: [&str; 16] = [
    "audit_kafka",
    "compression",
    "etcd",
    "identity_plugin",
    "identity_tls",
    "lambda_webhook",
    "notify_amqp",
    "notify_elasticsearch",
    "notify_kafka",
    "notify_mqtt",
    "notify_mysql",
    "notify_nats",
    "notify_nsq",
    "notify_postgres",
    "notify_redis",
    "policy_plugin",
];

/// Of `subsystem` or `subsystem:target`.
pub(crate) fn is_absent(name: &str) -> bool {
    ABSENT.contains(&name.split_once(':').map_or(name, |(subsystem, _)| subsystem))
}

pub fn subsystems() -> &'static [Subsystem] {
    SUBSYSTEMS
}

/// By its name.
pub fn subsystem(name: &str) -> Option<&'static Subsystem> {
    SUBSYSTEMS.iter().find(|subsystem| subsystem.name == name)
}

/// What settings are of: a subsystem itself, or one of its targets.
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

    /// The variable of the environment that says the same, without its prefix.
    pub fn variable(&self, setting: &Setting) -> String {
        let name = format!("{}_{}", self.subsystem.name, setting.key).to_ascii_uppercase();
        if self.target.is_empty() { name } else { format!("{name}_{}", self.target) }
    }
}

/// Whether a variable of the environment, without its prefix, says what a setting says that has an effect.
pub fn is_variable(name: &str) -> bool {
    let mut found = SUBSYSTEMS.iter().filter_map(|subsystem| subsystem.of_variable(name));
    found.any(|(setting, _)| setting.has_effect())
}

impl Subsystem {
    pub fn setting(&self, key: &str) -> Option<&'static Setting> {
        self.settings.iter().chain([&COMMENT]).find(|setting| setting.key == key)
    }

    pub fn has_targets(&self) -> bool {
        WITH_TARGETS.contains(&self.name)
    }

    /// What a variable of the environment sets, and of which target.
    pub fn of_variable<'a>(&self, name: &'a str) -> Option<(&'static Setting, &'a str)> {
        let behind = |name: &'a str, word: &str| {
            let (head, rest) = name.split_at_checked(word.len())?;
            head.eq_ignore_ascii_case(word).then_some(rest)
        };
        let name = behind(name, self.name)?.strip_prefix('_')?;
        let found = self.settings.iter().filter_map(|setting| {
            let rest = behind(name, setting.key)?;
            let target = if rest.is_empty() { rest } else { rest.strip_prefix('_')? };
            (target.is_empty() || self.has_targets()).then_some((setting, target))
        });
        // REDIRECT_URI_DYNAMIC is no redirect_uri of a target DYNAMIC.
        found.max_by_key(|(setting, _)| setting.key.len())
    }
}

impl Setting {
    const fn of(self, form: Form) -> Self {
        Self { form, ..self }
    }

    /// What `mc` shows of it: the kind of its value, and what it does.
    pub fn help(&self) -> (&'static str, String) {
        let Self { description, usual, .. } = self;
        let text = match self.effect {
            Effect::Here => (*description).to_owned(),
            Effect::Nothing | Effect::Retired => format!("no effect: {description}"),
            Effect::Refused => format!("{description} than {usual:?}"),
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

/// The subsystem of settings that has the targets.
pub const SUBSYSTEM: &str = "notify_webhook";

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
