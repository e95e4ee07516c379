//! Which settings there are, by MinIO's names, and what each does here.

use super::form::Form::{self, Count, Name, Number, OneOf, Span, Switch, Text};

/// What another than the usual value does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    /// What its variable of the environment does.
    Here,
    /// Nothing: what it tunes regulates itself.
    Nothing,
    /// It asks for something that is not here, and is refused.
    Refused,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Setting {
    pub key: &'static str,
    /// As `mc` shows it where it was not set.
    pub usual: &'static str,
    pub(super) effect: Effect,
    /// It is kept sealed, and told to nobody but in an export.
    pub is_secret: bool,
    pub(super) form: Form,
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

/// Shown to whoever asks, and nothing else.
const fn told(key: &'static str, usual: &'static str) -> Setting {
    let description = "for consoles; no effect on this server";
    Setting { key, usual, effect: Effect::Nothing, is_secret: false, form: Text, description }
}

const fn tunes(key: &'static str, usual: &'static str) -> Setting {
    let description = "no effect: this server regulates it by itself";
    Setting { key, usual, effect: Effect::Nothing, is_secret: false, form: Text, description }
}

const fn fixed(key: &'static str, usual: &'static str) -> Setting {
    let description = "no other value is possible here";
    Setting { key, usual, effect: Effect::Refused, is_secret: false, form: Text, description }
}

/// Every subsystem has it; it is shown where it was set.
pub const COMMENT: Setting = told("comment", "");

/// Subsystems that can be there several times, as targets with names of their own.
const WITH_TARGETS: [&str; 3] = ["audit_webhook", "identity_openid", "logger_webhook"];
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

pub(super) const SUBSYSTEMS: &[Subsystem] = &[
    Subsystem {
        name: "site",
        description: "name and region of the deployment",
        settings: &[
            tunes("name", "").of(Name),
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
            tunes("requests_max", "0").of(Count),
            tunes("cluster_deadline", "10s").of(Span),
            here(
                "cors_allow_origin",
                "*",
                "origins that browsers may ask from, separated by commas",
            ),
            tunes("remote_transport_deadline", "2h").of(Span),
            tunes("list_quorum", "strict")
                .of(OneOf(&["strict", "optimal", "reduced", "disk", "auto"])),
            tunes("replication_priority", "auto").of(OneOf(&["slow", "fast", "auto"])),
            tunes("replication_max_workers", "500").of(Count),
            tunes("replication_max_lrg_workers", "10").of(Count),
            tunes("transition_workers", "100").of(Count),
            here(
                "stale_uploads_cleanup_interval",
                "6h",
                "how often it is looked for uploads that rest",
            ),
            here("stale_uploads_expiry", "24h", "how long a multipart upload may rest"),
            tunes("delete_cleanup_interval", "5m").of(Span),
            tunes("disable_odirect", "").of(Switch),
            tunes("odirect", "on").of(Switch),
            fixed("gzip_objects", "off"),
            fixed("root_access", "on"),
            tunes("sync_events", "off").of(Switch),
            fixed("object_max_versions", "9223372036854775807"),
        ],
    },
    Subsystem {
        name: "storage_class",
        description: "parity of objects that are written from now on",
        settings: &[
            here("standard", "", "parity of STANDARD, as EC:4"),
            here("rrs", "", "parity of REDUCED_REDUNDANCY, as EC:2"),
            tunes("optimize", "availability").of(OneOf(&["availability", "capacity"])),
            tunes("inline_block", ""),
        ],
    },
    Subsystem {
        name: "heal",
        description: "how drives are verified in the background",
        settings: &[
            here("bitrotscan", "on", "on, off, or the months that a pass may take, as 12m"),
            tunes("max_sleep", "250ms").of(Span),
            tunes("max_io", "100").of(Count),
            tunes("drive_workers", "").of(Count),
        ],
    },
    Subsystem {
        name: "scanner",
        description: "how much the background does; it gives way to requests by itself",
        settings: &[
            tunes("speed", "default").of(OneOf(&["fastest", "fast", "default", "slow", "slowest"])),
            tunes("idle_speed", "").of(Switch),
            tunes("alert_excess_versions", "100").of(Count),
            tunes("alert_excess_folders", "65536").of(Count),
            tunes("delay", "").of(Number),
            tunes("max_wait", "").of(Span),
            tunes("cycle", "").of(Span),
        ],
    },
    Subsystem {
        name: "drive",
        description: "when a drive is given up",
        settings: &[tunes("max_timeout", "30s").of(Span)],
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
        name: "subnet",
        description: "MinIO's support, which this server does not call",
        settings: &[fixed("license", ""), fixed("api_key", ""), fixed("proxy", "")],
    },
    Subsystem {
        name: "callhome",
        description: "MinIO's support, which this server does not call",
        settings: &[fixed("enable", "off"), tunes("frequency", "24h").of(Span)],
    },
    Subsystem {
        name: "batch",
        description: "jobs in the background",
        settings: &[
            tunes("replication_workers_wait", "0ms").of(Span),
            tunes("keyrotation_workers_wait", "0ms").of(Span),
            tunes("expiration_workers_wait", "0ms").of(Span),
        ],
    },
    Subsystem {
        name: "ilm",
        description: "jobs of lifecycle rules",
        settings: &[
            tunes("transition_workers", "100").of(Count),
            tunes("expiration_workers", "100").of(Count),
        ],
    },
    Subsystem {
        name: "browser",
        description: "headers of the console",
        settings: &[
            tunes("csp_policy", ""),
            tunes("hsts_seconds", "0").of(Count),
            tunes("hsts_include_subdomains", "off").of(Switch),
            tunes("hsts_preload", "off").of(Switch),
            tunes("referrer_policy", "strict-origin-when-cross-origin"),
        ],
    },
];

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

    pub fn is_fixed(&self) -> bool {
        self.effect == Effect::Refused
    }

    pub fn has_effect(&self) -> bool {
        self.effect == Effect::Here
    }
}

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
