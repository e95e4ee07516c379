//! The text format of `mc admin config`: one line per subsystem, such as `api requests_max=0 …`.

use std::collections::BTreeSet;
use std::fmt::Write;

use super::Stored;
use crate::catalog::{
    COMMENT, COMPAT, Effect, OWN_SUBSYSTEMS, SUBSYSTEMS, Section, Setting, Subsystem, is_absent,
};
use crate::environment::Environment;

/// Older releases of MinIO import no export that names these keys.
const SHOWN_IF_SET: [&str; 3] = ["nkey_seed", "tls_handshake_first", "user_credentials"];

/// A subsystem, key and value that MinIO exports by default, so it shows no intent of the operator.
pub const USUAL_OF_MINIO: (&str, &str, &str) = ("heal", "bitrotscan", "off");

impl Stored {
    /// Returns these settings with the lines applied.
    pub fn with(&self, text: &str) -> Result<Self, String> {
        let mut stored = self.clone();
        let mut says_something = lines(text).any(leaves_off);
        for line in lines(text).filter(|line| !leaves_off(line)) {
            let (section, rest) = named(line)?;
            // As with MinIO, a target of events is on unless the line says otherwise; so is a webhook that gets its endpoint.
            let pairs = pairs_for(&section, rest)?;
            let has_endpoint =
                pairs.iter().any(|(key, value)| key == "endpoint" && !value.is_empty());
            if section.subsystem.is_of_events()
                || section.subsystem.is_broker()
                || (has_endpoint && stored.lacks_endpoint(&section))
            {
                stored.unset(&section, "enable");
            }
            for (key, value) in pairs {
                stored.add(&section, &key, value)?;
                says_something = true;
            }
        }
        if says_something {
            Ok(stored)
        } else {
            Err("nothing to set: specify key=value".to_owned())
        }
    }

    /// As [`Self::with`], of an export, which names every setting.
    pub fn with_exported(&self, text: &str) -> Result<Self, String> {
        let mut stored = self.clone();
        for line in lines(text).filter(|line| !leaves_off(line)) {
            let (section, rest) = named(line)?;
            for (key, value) in pairs_for(&section, rest)? {
                if (section.subsystem.name, &key[..], &value[..]) != USUAL_OF_MINIO {
                    stored.add(&section, &key, value)?;
                }
            }
            // It was off for want of an endpoint, which the environment may have here; unless it had one there.
            let variable = section.subsystem.address().map(|endpoint| section.variable(endpoint));
            let had_one = variable.is_some_and(|variable| text.contains(&format!("{variable}=")));
            if stored.lacks_endpoint(&section) && !had_one {
                stored.unset(&section, "enable");
            }
        }
        Ok(stored)
    }

    /// The settings of an export. `compat` decides about access, and MinIO's exports lack it, so
    /// it keeps the values that the export does not name.
    pub fn replaced_by(&self, text: &str) -> Result<Self, String> {
        let mut kept = self.clone();
        kept.0.retain(|section, _| section == COMPAT);
        kept.with_exported(text)
    }

    /// Returns these settings without the subsystem, target or keys that `text` names.
    pub fn without(&self, text: &str) -> Result<Self, String> {
        let mut stored = self.clone();
        for line in lines(text).filter(|line| !is_absent(split(line).0)) {
            let (section, rest) = named(line)?;
            let keys: Vec<&str> = rest.split_whitespace().collect();
            if keys.is_empty() {
                stored.0.remove(&section.name());
            }
            for key in keys {
                find_setting(&section, key)?;
                stored.unset(&section, key);
            }
        }
        Ok(stored)
    }

    /// The first target in the lines that is not configured.
    pub fn missing_target<'a>(&self, text: &'a str) -> Option<&'a str> {
        lines(text).map(|line| split(line).0).find(|name| match Section::parse(name) {
            Some(section) => !section.target.is_empty() && !self.has(&section.name()),
            None => {
                let target = name.split_once(':').map_or("", |(_, target)| target);
                is_absent(name) && !["", "_"].contains(&target)
            }
        })
    }

    /// Whether the section is a webhook or broker without a stored address.
    pub fn lacks_endpoint(&self, section: &Section<'_>) -> bool {
        let keys = self.0.get(&section.name());
        section
            .subsystem
            .address()
            .is_some_and(|address| keys.is_none_or(|keys| !keys.contains_key(address.key)))
    }

    /// Validates and sets one value. The error may quote it.
    pub fn add(&mut self, section: &Section<'_>, key: &str, value: String) -> Result<(), String> {
        let setting = find_setting(section, key)?;
        if setting.effect == Effect::Refused && value != setting.usual {
            return Err(format!("{} {key}={value} is not supported", section.name()));
        }
        if let Err(wanted) = setting.form.check(&value) {
            return Err(format!(
                "{} {key}={value} is not valid: expected {wanted}",
                section.name()
            ));
        }
        self.set(section, setting, value);
        Ok(())
    }

    /// The line of one section, after what the environment of this node says in its place. Secrets are in it where
    /// they are open, and those of the environment never.
    fn line(&self, section: &Section<'_>, environment: &Environment) -> String {
        let (mut text, name) = (String::new(), section.name());
        let settings = section.subsystem.settings;
        for setting in settings.iter().filter(|one| one.has_effect() && !one.is_secret) {
            if let Some(variable) = environment.get(&section.variable(setting)) {
                let _ = writeln!(text, "# {}={}", variable.name, variable.value);
            }
        }
        text.push_str(&name);
        for Setting { key, usual, is_secret, effect, .. } in settings {
            let value = match self.get(&name, key) {
                Some(value) => value,
                None if *is_secret || *effect == Effect::Retired || SHOWN_IF_SET.contains(key) => {
                    continue;
                }
                // MinIO takes no export that leaves this one empty.
                None if *key == "enable"
                    && let Some(endpoint) = section.subsystem.address() =>
                {
                    let variable = environment.get(&section.variable(endpoint));
                    if self.lacks_endpoint(section) && variable.is_none() { "off" } else { "on" }
                }
                None => usual,
            };
            let _ = write!(text, " {key}={}", quoted(value));
        }
        if let Some(comment) = self.get(&name, COMMENT.key) {
            let _ = write!(text, " {}={}", COMMENT.key, quoted(comment));
        }
        text.push('\n');
        text
    }

    /// The lines of a subsystem, with those of its targets, or of one section.
    pub fn lines(&self, name: &str, environment: &Environment) -> Result<String, String> {
        if is_absent(name) && !name.contains(':') {
            return Ok(format!("{name} enable=off\n"));
        }
        let section = Section::parse(name).ok_or_else(|| unknown(name))?;
        let Section { subsystem, target } = section;
        let targets = self.targets(subsystem, environment);
        if !targets.contains(target) {
            return Err(format!(
                "there is no target `{target}` for subsystem `{}`",
                subsystem.name
            ));
        }
        if name.contains(':') {
            return Ok(self.line(&section, environment));
        }
        let lines = targets.iter().map(|target| {
            let section = Section { target: target.as_str(), ..section };
            self.line(&section, environment)
        });
        Ok(lines.collect())
    }

    /// The targets configured in the store or the environment. The first is the subsystem itself.
    pub fn targets(&self, subsystem: &Subsystem, environment: &Environment) -> BTreeSet<String> {
        let stored = self.sections().filter(|section| section.subsystem.name == subsystem.name);
        let stored = stored.map(|section| section.target.to_owned());
        let set = environment.names().filter_map(|name| Some(subsystem.of_variable(name)?.1));
        std::iter::once(String::new()).chain(stored).chain(set.map(str::to_owned)).collect()
    }

    pub fn export(&self, environment: &Environment) -> String {
        // MinIO and earlier releases import no export that names these subsystems.
        let is_shown = |it: &&Subsystem| match it.is_broker() {
            true => self.has(it.name) || self.targets(it, environment).len() > 1,
            false => !OWN_SUBSYSTEMS.contains(&it.name) || self.has(it.name),
        };
        let shown = SUBSYSTEMS.iter().filter(is_shown);
        let lines = shown.map(|subsystem| self.lines(subsystem.name, environment));
        lines.collect::<Result<_, _>>().expect("they are there")
    }
}

/// The pairs of a line. MinIO's releases differ in the keys of brokers, so a line that disables one
/// may have keys and values that are unknown here. They are left out.
fn pairs_for(section: &Section<'_>, text: &str) -> Result<Vec<(String, String)>, String> {
    // The shell removes the quotes around a connection string, so it ends only at the next setting.
    let is_own =
        |key: &str| section.subsystem.setting(key).is_some_and(|it| it.effect != Effect::Retired);
    let mut pairs: Vec<(String, String)> = Vec::new();
    let is_unquoted =
        !["\"", "'"].iter().any(|quote| text.contains(&format!("connection_string={quote}")));
    for (key, value) in self::pairs(text)? {
        match pairs.last_mut().filter(|(last, _)| is_unquoted && last == "connection_string") {
            Some((_, string)) if !is_own(&key) => {
                let _ = write!(string, " {key}='{value}'");
            }
            _ => pairs.push((key, value)),
        }
    }
    if section.subsystem.is_broker()
        && pairs.iter().any(|(key, value)| key == "enable" && value == "off")
    {
        pairs.retain(|(key, value)| Stored::default().add(section, key, value.clone()).is_ok());
    }
    Ok(pairs)
}

/// The same lines without the secrets in them, as the history shows them.
pub fn without_secrets(text: &str) -> Result<String, String> {
    let mut kept = String::new();
    for line in lines(text) {
        if leaves_off(line) {
            // Which of its keys are secrets is not known here.
            let _ = writeln!(kept, "{} enable=off", split(line).0);
            continue;
        }
        let (section, rest) = named(line)?;
        let pairs = pairs_for(&section, rest)?;
        let is_secret = |key: &str| section.subsystem.setting(key).is_some_and(|one| one.is_secret);
        if !section.subsystem.is_broker() && !pairs.iter().any(|(key, _)| is_secret(key)) {
            let _ = writeln!(kept, "{line}");
            continue;
        }
        kept.push_str(&section.name());
        for (key, value) in pairs.iter().filter(|(key, _)| !is_secret(key)) {
            let _ = write!(kept, " {key}={}", quoted(value));
        }
        kept.push('\n');
    }
    Ok(kept.trim_end().to_owned())
}

/// As [`pairs`] reads it.
fn quoted(value: &str) -> String {
    match value.contains(char::is_whitespace) || value.starts_with(['"', '\'']) {
        false => value.to_owned(),
        true if value.contains('"') => format!("'{value}'"),
        true => format!("\"{value}\""),
    }
}

/// The lines that are neither comments nor empty. Accepts files saved on Windows.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The supported sections that the lines name.
pub fn sections(text: &str) -> impl Iterator<Item = Section<'_>> {
    lines(text).filter_map(|line| Section::parse(split(line).0))
}

/// What a line is about, and the rest.
fn split(line: &str) -> (&str, &str) {
    line.split_once(char::is_whitespace).unwrap_or((line, ""))
}

/// Whether it switches off what this server does not have.
fn leaves_off(line: &str) -> bool {
    let (name, rest) = split(line);
    let is_off = |(key, value): &(String, String)| key == "enable" && value == "off";
    is_absent(name) && pairs(rest).is_ok_and(|pairs| pairs.iter().any(is_off))
}

fn named(line: &str) -> Result<(Section<'_>, &str), String> {
    let (name, rest) = split(line);
    Ok((Section::parse(name).ok_or_else(|| unknown(name))?, rest))
}

pub fn unknown(name: &str) -> String {
    match is_absent(name) {
        true => format!("MinIO's sub-system {name} is not supported: omit it"),
        false => format!("unknown sub-system {name}"),
    }
}

pub fn find_setting(section: &Section<'_>, key: &str) -> Result<&'static Setting, String> {
    let unknown = || format!("unknown key {key:?} of the sub-system {}", section.subsystem.name);
    section.subsystem.setting(key).ok_or_else(unknown)
}

/// `key=value` each, the value in quotes where it has blanks. A word without `=` belongs to the value before.
fn pairs(text: &str) -> Result<Vec<(String, String)>, String> {
    let mut pairs: Vec<(String, String)> = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let end = rest.find(['=', ' ', '\t']).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        let Some(value) = after.strip_prefix('=') else {
            let (_, last) =
                pairs.last_mut().ok_or_else(|| format!("{word:?} is not of the form key=value"))?;
            last.push(' ');
            last.push_str(word);
            rest = after.trim_start();
            continue;
        };
        let (value, after) = match value.chars().next().filter(|quote| ['"', '\''].contains(quote))
        {
            Some(quote) => {
                let closed = value[1..].split_once(quote);
                closed.ok_or_else(|| format!("the value of {word} has no closing quote"))?
            }
            None => value.split_at(value.find(char::is_whitespace).unwrap_or(value.len())),
        };
        pairs.push((word.to_owned(), value.to_owned()));
        rest = after.trim_start();
    }
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_target_is_enabled_once_it_is_configured() {
        let output =
            |stored: &Stored| stored.lines("notify_webhook", &Environment::of(&[])).unwrap();
        let unset = Stored::default();
        assert!(output(&unset).contains("enable=off"));
        assert_eq!(unset.with_exported(&output(&unset)).unwrap(), unset);
        let off = unset.with("notify_webhook enable=off endpoint=http://a").unwrap();
        assert_eq!(unset.with_exported(&output(&off)).unwrap(), off);
        assert!(
            output(&off.with("notify_webhook endpoint=http://b").unwrap()).contains("enable=on")
        );
    }

    #[test]
    fn a_webhook_is_enabled_by_its_endpoint_unless_explicitly_disabled() {
        for name in ["audit_webhook", "logger_webhook"] {
            let output = |stored: &Stored| stored.lines(name, &Environment::of(&[])).unwrap();
            let unset = Stored::default();
            assert!(output(&unset).contains("enable=off"));
            assert_eq!(unset.with_exported(&output(&unset)).unwrap(), unset);
            let copied = unset.with(&output(&unset)).unwrap();
            let on = copied.with(&format!("{name} endpoint=http://a")).unwrap();
            assert!(output(&on).contains("enable=on"));
            let off = on.with(&format!("{name} enable=off\n{name} batch_size=2")).unwrap();
            assert!(output(&unset.with_exported(&output(&off)).unwrap()).contains("enable=off"));
        }
        let environment = Environment::of(&[("MINIO_AUDIT_WEBHOOK_ENDPOINT", "http://a")]);
        let output = Stored::default().lines("audit_webhook", &environment).unwrap();
        assert!(output.contains("enable=on"), "{output}");
        let off =
            Stored::default().with("audit_webhook enable=off\naudit_webhook batch_size=2").unwrap();
        let output = off.lines("audit_webhook", &environment).unwrap();
        let imported = Stored::default().with_exported(&output).unwrap();
        assert_eq!(imported.get("audit_webhook", "enable"), Some("off"), "{output}");
    }

    #[test]
    fn key_value_pairs_are_parsed_with_quotes_and_spaces() {
        let of = |text: &str| pairs(text).map(|pairs| pairs.into_iter().collect::<Vec<_>>());
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(of("a=1 b=x=y  c="), Ok(vec![pair("a", "1"), pair("b", "x=y"), pair("c", "")]));
        assert_eq!(of(r#"a="two words" b='3'"#), Ok(vec![pair("a", "two words"), pair("b", "3")]));
        assert_eq!(of("a=two words b=3"), Ok(vec![pair("a", "two words"), pair("b", "3")]));
        assert!(of("word").is_err() && of(r#"a="open"#).is_err());
    }

    #[test]
    fn unsupported_settings_and_invalid_values_are_refused_by_name() {
        let set = |text: &str| Stored::default().with(text);
        for (text, named) in [
            ("nosuchsystem a=b", "nosuchsystem"),
            ("notify_nsq:1 nsqd_address=x:4150", "notify_nsq:1"),
            ("api nosuchkey=1", "nosuchkey"),
            ("api gzip_objects=on", "gzip_objects=on"),
            ("api root_access=true", "on, off"),
            ("api", "nothing"),
            ("scanner speed=warp", "fastest"),
            ("site region=eu/west", "region=eu/west"),
            ("region name='eu west'", "name=eu west"),
            ("site name=1", "name=1"),
            ("api requests_max=-1", "number"),
            ("api odirect=perhaps", "on or off"),
            ("heal max_sleep=10", "unit"),
        ] {
            let refused = set(text).expect_err(text);
            assert!(refused.contains(named), "{text}: {refused}");
        }
        assert!(set("scanner speed=fastest").is_ok());
        assert!(set("site: region=eu").is_ok());
    }

    #[test]
    fn an_export_is_complete_and_round_trips_through_import() {
        let environment = Environment::of(&[("MINIO_STORAGE_CLASS_RRS", "EC:1")]);
        let stored = Stored::default().with(
            "storage_class standard=EC:3\r\napi cors_allow_origin='a, b' comment='for pages'",
        );
        let stored = stored.expect("understood");
        let text = stored.export(&environment);
        assert!(
            text.contains("# MINIO_STORAGE_CLASS_RRS=EC:1\nstorage_class standard=EC:3 rrs= "),
            "{text}"
        );
        assert!(text.contains(r#" cors_allow_origin="a, b" "#), "{text}");
        assert_eq!(Stored::default().with_exported(&format!("\u{feff}{text}")), Ok(stored.clone()));
        let without = stored.without("storage_class standard").expect("known");
        assert_eq!((without.get("storage_class", "standard"), without.0.len()), (None, 1));
        assert_eq!(without.without("api"), Ok(Stored::default()));
    }

    #[test]
    fn an_import_keeps_the_settings_of_a_takeover() {
        let (none, environment) = (Stored::default(), Environment::default());
        let export = none.export(&environment);
        assert!(OWN_SUBSYSTEMS.iter().all(|name| !export.contains(name)), "{export}");
        let off = none.with("read_copies enable=off").unwrap();
        assert_eq!(off.get("read_copies", "enable"), Some("off"));
        assert_eq!(none.replaced_by(&off.export(&environment)), Ok(off));
        let on = none.with("compat drop_leading_slash=on").unwrap();
        assert_eq!(on.with("site region=eu").unwrap().replaced_by(&export), Ok(on.clone()));
        assert_eq!(none.replaced_by(&on.export(&environment)), Ok(on.clone()));
        assert_eq!(on.replaced_by("compat drop_leading_slash=off"), Ok(none));
    }

    #[test]
    fn targets_have_settings_of_their_own() {
        let environment = Environment::of(&[("MINIO_IDENTITY_OPENID_CLIENT_ID_of_env", "e")]);
        let stored =
            Stored::default().with("identity_openid:dex client_id=d\nidentity_openid client_id=o");
        let stored = stored.expect("understood");
        let text = stored.lines("identity_openid", &environment).expect("known");
        let of_env = "# MINIO_IDENTITY_OPENID_CLIENT_ID_of_env=e\nidentity_openid:of_env enable=";
        for part in
            ["identity_openid enable= ", "identity_openid:dex enable= ", of_env, "client_id=d "]
        {
            assert!(text.contains(part), "{part}: {text}");
        }
        let one = stored.lines("identity_openid:dex", &environment).expect("known");
        assert!(one.contains("client_id=d") && !one.contains("client_id=o"), "{one}");
        let without = stored.without("identity_openid:dex").expect("known");
        assert!(!without.has("identity_openid:dex") && without.has("identity_openid"));
    }

    #[test]
    fn secrets_appear_only_in_exports() {
        let set = "identity_openid client_id=o client_secret='well hidden'\nsite region=eu";
        let stored = Stored::default().with(set).expect("understood");
        assert!(!format!("{stored:?}").contains("hidden"), "{stored:?}");
        assert!(serde_json::to_string(&stored).is_err(), "it is written sealed, or not at all");
        let text = stored.export(&Environment::default());
        assert!(text.contains(r#"client_secret="well hidden""#), "{text}");
        assert_eq!(Stored::default().with_exported(&text), Ok(stored.clone()));
        let kept = without_secrets(set).expect("understood");
        assert_eq!(kept, "identity_openid client_id=o\nsite region=eu");
        assert_eq!(stored.with(&kept), Ok(stored), "what is not named stays");
    }

    /// Its exports name every setting, and nobody who takes them over wants to have drives verified no more.
    #[test]
    fn importing_a_minio_export_does_not_disable_the_scrub() {
        let text = "subnet license= api_key= proxy=\n# callhome enable=off frequency=24h\n\
                    drive max_timeout=30s\nheal bitrotscan=off max_sleep=250ms max_io=100 drive_workers=\n";
        assert_eq!(Stored::default().with_exported(text), Ok(Stored::default()));
        let set = Stored::default().with("heal bitrotscan=off").expect("known");
        assert_eq!(set.get("heal", "bitrotscan"), Some("off"));
    }

    #[test]
    fn a_connection_string_without_quotes_ends_at_the_next_setting() {
        let line =
            "notify_postgres connection_string=host=db port=5433 password='a b' dbname=x table=t";
        let stored = Stored::default().with(line).unwrap();
        let string = stored.get("notify_postgres", "connection_string");
        assert_eq!(string, Some("host=db port='5433' password='a b' dbname='x'"));
        assert_eq!(without_secrets(line).as_deref(), Ok("notify_postgres table=t"));
    }

    #[test]
    fn the_unused_brokers_of_any_release_of_minio_can_be_imported() {
        let none = Stored::default();
        let unused =
            "notify_amqp enable=off url= delivery_mode=0 publisher_confirms=off new_key=hidden";
        assert_eq!(none.with_exported(unused), Ok(none.clone()));
        assert!(none.with(unused).is_ok() && !without_secrets(unused).unwrap().contains("hidden"));
        assert!(none.with(&unused.replace("enable=off", "enable=on")).is_err());
        assert!(!none.export(&Environment::default()).contains("notify_amqp"));

        let used = none.with("notify_amqp:a url=amqp://user:hidden@host exchange=events").unwrap();
        assert_eq!(
            none.with_exported(&used.export(&Environment::default()))
                .unwrap()
                .get("notify_amqp:a", "url"),
            used.get("notify_amqp:a", "url")
        );
    }

    /// Consoles have a page for each subsystem, and send all fields of it.
    #[test]
    fn unimplemented_minio_subsystems_are_shown_and_accepted_as_disabled() {
        let (none, environment) = (Stored::default(), Environment::default());
        assert_eq!(none.lines("etcd", &environment).as_deref(), Ok("etcd enable=off\n"));
        let off = "notify_nsq:a enable=off auth_token=hidden";
        for done in [none.with(off), none.with_exported(off), none.without("etcd")] {
            assert_eq!(done.as_ref(), Ok(&none));
        }
        assert_eq!(without_secrets(off).as_deref(), Ok("notify_nsq:a enable=off"));
        assert!(none.with("identity_tls enable=on").is_err());
        assert!(none.lines("audit_webhook:never", &environment).is_err());
        let stored = none.with(r#"api replication_workers="" requests_deadline="1m""#);
        let line = stored.expect("known").lines("api", &environment).expect("known");
        assert!(
            line.contains("requests_deadline=1m") && !line.contains("disable_odirect"),
            "{line}"
        );
    }
}
