//! Reads the targets of events, audit entries and the log from MinIO's settings.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use basalt_config::catalog::{Section, subsystem};
use basalt_config::environment::{Environment, Variable};
use basalt_config::error::CommandError;
use basalt_config::parse::is_on;
use basalt_config::stored::Stored;
use basalt_encoding::duration::parse_duration;
use basalt_encoding::secret::Secret;
use basalt_transport::outbound::{host_and_port, masked, redacted};
use http::uri::Scheme;
use http::{HeaderValue, Uri};

use crate::broker::config::BrokerConfig;

const BROKER_BATCH: usize = 256;
pub(super) const QUEUE_DOCUMENTS: usize = 100_000;
/// A queue's byte allowance for each document, which exceeds a typical document's size, and its minimum in total.
const QUEUE_BYTES_EACH: usize = 2 << 10;
pub(super) const QUEUE_BYTES_MIN: usize = 16 << 20;
const PAUSE: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Destination {
    Webhook(Uri),
    Broker(Arc<BrokerConfig>),
    /// The target's stored settings are invalid on this node, so every delivery fails.
    Invalid,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target {
    /// As operators write it: `audit_webhook:primary`.
    pub name: String,
    pub destination: Destination,
    /// Sent as it is in the header Authorization.
    pub token: Option<Secret>,
    /// The most documents in one request.
    pub batch: usize,
    /// Documents that may wait, on all cores together.
    pub queue: usize,
    /// Whether the operator has set `queue`.
    pub is_queue_configured: bool,
    pub directory: Option<PathBuf>,
    /// The number of attempts after which a document is dropped.
    pub attempts: Option<u64>,
    /// The pause after the first failed attempt. It grows with each further failure.
    pub pause: Duration,
    /// For each attempt.
    pub timeout: Duration,
    /// The operator's `timeout` limits the whole attempt. The default applies only to a lack of progress.
    pub is_timeout_configured: bool,
}

/// The enabled targets of a subsystem.
pub fn targets(name: &str, environment: &Environment) -> Result<Vec<Target>, CommandError> {
    let subsystem = subsystem(name).expect("it is there");
    let mut targets = Vec::new();
    for target in Stored::default().targets(subsystem, environment) {
        // Earlier releases ignored the event variables, so they must not prevent startup.
        let decided = named(name, &target, environment);
        if subsystem.is_of_events()
            && (decided.is_err() || !subsystem.is_broker())
            && let Err(CommandError { what, cause, remedy, .. }) =
                named(name, &target, &environment.over(std::iter::empty()))
        {
            // The value that may follow could be secret.
            let variable =
                what.split('=').next().unwrap_or_default().trim_end_matches(" is not valid");
            tracing::warn!(
                variable,
                "{name}:{target} is disabled because one of its variables is not valid: {cause}; \
                 {remedy}"
            );
            continue;
        }
        targets.extend(decided?);
    }
    Ok(targets)
}

fn named(
    name: &str,
    target: &str,
    environment: &Environment,
) -> Result<Option<Target>, CommandError> {
    let section = Section::of(name, target).ok_or_else(|| {
        CommandError::usage(
            format!("{name} cannot have the target {target:?}"),
            "the name is not valid",
            "use only letters, digits, dots, dashes and underscores",
        )
    })?;
    Target::decide(&section, environment)
}

impl Target {
    /// Reads the target of a section; `None` if it is unconfigured or disabled.
    pub fn decide(
        section: &Section<'_>,
        environment: &Environment,
    ) -> Result<Option<Self>, CommandError> {
        let get = |key: &str| {
            let setting = section.subsystem.setting(key)?;
            environment.get(&section.variable(setting))
        };
        if get("enable").is_some_and(|variable| is_on(variable.value.trim()) == Ok(false)) {
            return Ok(None);
        }
        let address_name = section.variable(section.subsystem.address().expect("it has targets"));
        let address = environment.get(&address_name);
        let destination = match (&address, section.subsystem.is_broker()) {
            (None, false) => return Ok(None),
            (Some(endpoint), false) => Destination::Webhook(url(endpoint)?),
            (_, true) => {
                // As in MinIO, the variables of a broker need ENABLE=on, and a stored one does not.
                if get("enable").is_none() && !environment.is_stored(&address_name) {
                    return Ok(None);
                }
                Destination::Broker(Arc::new(BrokerConfig::decide(section, environment)?))
            }
        };
        let number =
            |key: &str, usual: usize| match get(key) {
                None => Ok(usual),
                Some(variable) => variable.value.trim().parse().map_err(|_| {
                    refuse(&variable, "it is not a number", "use digits, such as 100")
                }),
            };
        let duration = |key: &str, usual: Duration| match get(key) {
            None => Ok(usual),
            Some(variable) => parse_duration(variable.value).ok_or_else(|| {
                refuse(
                    &variable,
                    "it is not a duration of at least one second",
                    "use a duration such as 5s",
                )
            }),
        };
        let token = get("auth_token");
        if let Some(token) = &token
            && HeaderValue::from_bytes(token.value.as_bytes()).is_err()
        {
            return Err(CommandError::usage(
                format!("{} cannot be used", token.name),
                "it contains characters that are not allowed in an HTTP header",
                "write it as the endpoint expects it: Bearer …",
            ));
        }
        let is_of_events = section.subsystem.is_of_events();
        let token = token.map(|token| match is_of_events && !token.value.contains(' ') {
            true => Secret::new(format!("Bearer {}", token.value)),
            false => Secret::new(token.value),
        });
        let (queue, is_queue_configured) = match number("queue_limit", 0)? {
            0 => (number("queue_size", QUEUE_DOCUMENTS)?.max(1), get("queue_size").is_some()),
            limit => (limit, true),
        };
        let retries = number("max_retry", 0)? as u64;
        Ok(Some(Self {
            name: section.name(),
            destination,
            token,
            batch: if section.subsystem.is_broker() {
                BROKER_BATCH
            } else {
                number("batch_size", 1)?.max(1)
            },
            queue,
            is_queue_configured,
            directory: get("queue_dir").map(|directory| PathBuf::from(directory.value)),
            attempts: (retries > 0).then_some(retries + 1),
            pause: duration("retry_interval", PAUSE)?,
            timeout: duration("http_timeout", TIMEOUT)?,
            is_timeout_configured: get("http_timeout").is_some(),
        }))
    }

    /// An event target that [`Self::decide`] rejects. It queues events like a target that is down,
    /// within its own `queue_limit` if that is valid.
    pub fn invalid(section: &Section<'_>, environment: &Environment) -> Self {
        let get = |key: &str| {
            let setting = section.subsystem.setting(key)?;
            environment.get(&section.variable(setting))
        };
        let limit = get("queue_limit")
            .and_then(|variable| variable.value.trim().parse::<usize>().ok())
            .filter(|limit| *limit > 0);
        Self {
            name: section.name(),
            destination: Destination::Invalid,
            token: None,
            batch: if section.subsystem.is_broker() { BROKER_BATCH } else { 1 },
            queue: limit.unwrap_or(QUEUE_DOCUMENTS),
            is_queue_configured: limit.is_some(),
            directory: get("queue_dir").map(|directory| PathBuf::from(directory.value)),
            attempts: None,
            pause: PAUSE,
            timeout: TIMEOUT,
            is_timeout_configured: false,
        }
    }

    /// The queue limit in bytes, for all cores together.
    pub(super) fn queue_bytes(&self) -> usize {
        self.queue.saturating_mul(QUEUE_BYTES_EACH).max(QUEUE_BYTES_MIN)
    }

    /// The endpoint URL without the parts that may hold secrets.
    pub fn place(&self) -> String {
        match &self.destination {
            Destination::Webhook(url) => redacted(url),
            Destination::Broker(broker) => broker.origin(),
            Destination::Invalid => "the target".to_owned(),
        }
    }

    /// Scheme and host. Empty if the settings are invalid.
    pub fn origin(&self) -> String {
        match &self.destination {
            Destination::Webhook(url) => {
                format!("{}://{}", url.scheme_str().unwrap_or_default(), host_and_port(url))
            }
            Destination::Broker(broker) => broker.origin(),
            Destination::Invalid => String::new(),
        }
    }
}

fn url(variable: &Variable<'_>) -> Result<Uri, CommandError> {
    let address = variable.value.trim().parse::<Uri>().ok().filter(|address| {
        let is_web = [Some(&Scheme::HTTP), Some(&Scheme::HTTPS)].contains(&address.scheme());
        is_web && address.host().is_some_and(|host| !host.is_empty())
    });
    address.ok_or_else(|| {
        let variable = &Variable { name: variable.name.clone(), value: &masked(variable.value) };
        refuse(
            variable,
            "it is not a valid URL",
            "use a full URL, such as https://logs.example.com/audit",
        )
    })
}

fn refuse(variable: &Variable<'_>, cause: &str, remedy: &str) -> CommandError {
    CommandError::usage(format!("{}={} is not valid", variable.name, variable.value), cause, remedy)
}
