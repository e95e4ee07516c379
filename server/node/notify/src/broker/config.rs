//! Reads and validates the settings of one broker. No error quotes a value that may hold a password.

use std::fmt;
use std::path::PathBuf;

use basalt_config::catalog::Section;
use basalt_config::environment::{Environment, Variable};
use basalt_config::error::CommandError;
use basalt_config::parse::is_on;
use basalt_encoding::percent;
use basalt_encoding::secret::Secret;
use http::uri::Authority;

mod postgres;

pub use postgres::PostgresConfig;

type Result<T> = std::result::Result<T, CommandError>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BrokerConfig {
    Amqp(AmqpConfig),
    Kafka(KafkaConfig),
    Mqtt(MqttConfig),
    Nats(NatsConfig),
    Postgres(PostgresConfig),
    Redis(RedisConfig),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Address {
    /// An IPv6 address has no brackets.
    pub host: String,
    pub port: u16,
}

/// A connection also trusts the CAs of the system and of the certificate directory.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Tls {
    pub skips_verification: bool,
    /// Any certificate from `ca` is accepted, and none from another CA.
    pub skips_host_name: bool,
    pub ca: Option<PathBuf>,
    /// The files of the certificate and its key.
    pub client: Option<(PathBuf, PathBuf)>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AmqpConfig {
    pub address: Address,
    pub tls: Option<Tls>,
    pub login: (String, Secret),
    pub virtual_host: String,
    pub exchange: String,
    pub exchange_type: String,
    pub routing_key: String,
    pub is_mandatory: bool,
    pub is_durable: bool,
    pub is_internal: bool,
    pub is_auto_deleted: bool,
    pub is_persistent: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KafkaConfig {
    pub brokers: Vec<Address>,
    pub tls: Option<Tls>,
    pub sasl: Option<(SaslMechanism, String, Secret)>,
    pub topic: String,
    pub codec: Codec,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaslMechanism {
    Plain,
    ScramSha256,
    ScramSha512,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MqttConfig {
    pub address: Address,
    pub tls: Option<Tls>,
    pub login: Option<(String, Secret)>,
    pub topic: String,
    pub is_exactly_once: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NatsConfig {
    pub address: Address,
    /// A server can ask for TLS although it is not required here.
    pub tls: Tls,
    pub requires_tls: bool,
    pub is_tls_first: bool,
    pub login: Option<(String, Secret)>,
    pub token: Option<Secret>,
    pub credentials_file: Option<PathBuf>,
    pub seed_file: Option<PathBuf>,
    pub subject: String,
    pub uses_jetstream: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RedisConfig {
    pub address: Address,
    pub tls: Option<Tls>,
    pub user: Option<String>,
    pub password: Option<Secret>,
    pub key: String,
    pub is_namespace: bool,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl Address {
    fn parse(text: &str, default_port: u16) -> Option<Self> {
        let authority: Authority = text.trim().parse().ok().filter(|_| !text.contains('@'))?;
        let port = authority
            .port_u16()
            .or((authority.as_str() == authority.host()).then_some(default_port))?;
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        (!host.is_empty()).then_some(Self { host, port })
    }
}

impl BrokerConfig {
    /// `section` must be a broker's.
    pub fn decide(section: &Section<'_>, environment: &Environment) -> Result<Self> {
        let settings = Settings { section, environment };
        Ok(match section.subsystem.name {
            "notify_amqp" => Self::Amqp(settings.amqp()?),
            "notify_kafka" | "audit_kafka" => Self::Kafka(settings.kafka()?),
            "notify_mqtt" => Self::Mqtt(settings.mqtt()?),
            "notify_nats" => Self::Nats(settings.nats()?),
            "notify_postgres" => Self::Postgres(settings.postgres()?),
            "notify_redis" => Self::Redis(settings.redis()?),
            other => unreachable!("{other} is not a broker"),
        })
    }

    pub fn is_namespace(&self) -> bool {
        matches!(
            self,
            Self::Postgres(PostgresConfig { is_namespace: true, .. })
                | Self::Redis(RedisConfig { is_namespace: true, .. })
        )
    }

    /// The kind and address, for messages and metrics.
    pub fn origin(&self) -> String {
        match self {
            Self::Amqp(amqp) => format!("amqp://{}", amqp.address),
            Self::Kafka(kafka) => {
                format!(
                    "kafka://{}",
                    Vec::from_iter(kafka.brokers.iter().map(Address::to_string)).join(",")
                )
            }
            Self::Mqtt(mqtt) => format!("mqtt://{}", mqtt.address),
            Self::Nats(nats) => format!("nats://{}", nats.address),
            Self::Postgres(postgres) => format!("postgresql://{}", postgres.place()),
            Self::Redis(redis) => format!("redis://{}", redis.address),
        }
    }
}

struct Settings<'a> {
    section: &'a Section<'a>,
    environment: &'a Environment,
}

impl Settings<'_> {
    fn get(&self, key: &str) -> Option<Variable<'_>> {
        self.environment.get(&self.section.variable(self.section.subsystem.setting(key)?))
    }

    fn text(&self, key: &str) -> Option<String> {
        self.get(key).map(|variable| variable.value.trim().to_owned())
    }

    fn secret(&self, key: &str) -> Option<Secret> {
        self.get(key).map(|variable| Secret::new(variable.value))
    }

    fn invalid(&self, key: &str, cause: impl Into<String>, remedy: &str) -> CommandError {
        let name = self
            .get(key)
            .map_or_else(|| format!("{} {key}", self.section.name()), |variable| variable.name);
        CommandError::usage(format!("{name} is not valid"), cause, remedy)
    }

    fn required(&self, key: &str) -> Result<String> {
        self.text(key)
            .ok_or_else(|| self.invalid(key, "it is not set", "set it, or disable the target"))
    }

    fn checked(&self, key: &str, is_valid: impl Fn(&str) -> bool, remedy: &str) -> Result<String> {
        let text = self.required(key)?;
        match is_valid(&text) {
            true => Ok(text),
            false => {
                Err(self.invalid(key, format!("the broker would not accept {text:?}"), remedy))
            }
        }
    }

    fn switch(&self, key: &str) -> Result<bool> {
        let is_on = self.text(key).map_or(Ok(false), |text| is_on(&text));
        is_on.map_err(|_| self.invalid(key, "it is neither on nor off", "set it to on or off"))
    }

    /// The first choice is the default.
    fn choice<T: Copy>(&self, key: &str, choices: &[(&str, T)]) -> Result<T> {
        let Some(text) = self.text(key) else { return Ok(choices[0].1) };
        let found = choices.iter().find(|(name, _)| name.eq_ignore_ascii_case(&text));
        found.map(|(_, value)| *value).ok_or_else(|| {
            let names = Vec::from_iter(choices.iter().map(|(name, _)| *name)).join(", ");
            self.invalid(key, format!("{text:?} is unknown"), &format!("use one of {names}"))
        })
    }

    fn is_namespace(&self) -> Result<bool> {
        self.choice("format", &[("namespace", true), ("access", false)])
    }

    fn login(&self) -> Option<(String, Secret)> {
        Some((self.text("username")?, self.secret("password").unwrap_or_default()))
    }

    fn tls(&self, [certificate, key]: [&str; 2]) -> Result<Tls> {
        let has_client = self.get(certificate).is_some() || self.get(key).is_some();
        let client = || Ok((self.required(certificate)?.into(), self.required(key)?.into()));
        Ok(Tls {
            skips_verification: self.switch("tls_skip_verify")?,
            skips_host_name: false,
            ca: self.text("cert_authority").map(PathBuf::from),
            client: has_client.then(client).transpose()?,
        })
    }

    /// `[SCHEME://]HOST[:PORT]`. Each scheme has a default port, and may stand for TLS.
    fn address(
        &self,
        key: &str,
        text: &str,
        schemes: &[(&str, u16, bool)],
    ) -> Result<(Address, Option<Tls>)> {
        let (scheme, rest) = text.split_once("://").unwrap_or((schemes[0].0, text));
        let found = schemes.iter().find(|(known, ..)| known.eq_ignore_ascii_case(scheme));
        let parsed = found.and_then(|(_, port, is_secure)| {
            Some((Address::parse(rest.trim_end_matches('/'), *port)?, is_secure.then(Tls::default)))
        });
        let help = self.section.subsystem.setting(key).expect("the subsystem has it").description;
        parsed.ok_or_else(|| {
            self.invalid(key, "it is not an address of such a server", &format!("use {help}"))
        })
    }

    fn amqp(&self) -> Result<AmqpConfig> {
        let url = self.required("url")?;
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (userinfo, rest) = rest.rsplit_once('@').unwrap_or(("guest:guest", rest));
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let schemes = [("amqp", 5672, false), ("amqps", 5671, true)];
        let (address, tls) = self.address("url", &format!("{scheme}://{host}"), &schemes)?;
        let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
        let decoded = |text: &str| percent::decode(text, false).unwrap_or_else(|| text.to_owned());
        let short = |key, text: String| match text.len() {
            ..=255 => Ok(text),
            _ => {
                Err(self.invalid(key, "it has a name of more than 255 bytes", "use a shorter one"))
            }
        };
        let virtual_host =
            path.split('?').next().filter(|path| !path.is_empty()).map_or("/".to_owned(), decoded);
        let text = |key| short(key, self.text(key).unwrap_or_default());
        Ok(AmqpConfig {
            address,
            tls,
            login: (decoded(user), Secret::new(decoded(password))),
            virtual_host: short("url", virtual_host)?,
            exchange: text("exchange")?,
            exchange_type: short(
                "exchange_type",
                self.text("exchange_type").unwrap_or_else(|| "direct".to_owned()),
            )?,
            routing_key: text("routing_key")?,
            is_mandatory: self.switch("mandatory")?,
            is_durable: self.switch("durable")?,
            is_internal: self.switch("internal")?,
            is_auto_deleted: self.switch("auto_deleted")?,
            is_persistent: self
                .choice("delivery_mode", &[("0", false), ("1", false), ("2", true)])?,
        })
    }

    fn kafka(&self) -> Result<KafkaConfig> {
        let brokers = self.required("brokers")?;
        let address = |text| Ok(self.address("brokers", text, &[("kafka", 9092, false)])?.0);
        let tls = self.tls(["client_tls_cert", "client_tls_key"])?;
        let sasl = || {
            use SaslMechanism::{Plain, ScramSha256, ScramSha512};
            let mechanisms = [
                ("plain", Plain),
                ("sha256", ScramSha256),
                ("sha512", ScramSha512),
                ("SCRAM-SHA-256", ScramSha256),
                ("SCRAM-SHA-512", ScramSha512),
            ];
            let (mechanism, user) =
                (self.choice("sasl_mechanism", &mechanisms)?, self.required("sasl_username")?);
            self.required("sasl_password")?;
            Ok((mechanism, user, self.secret("sasl_password").unwrap_or_default()))
        };
        let is_topic = |name: &str| {
            name.len() < 250
                && name
                    .chars()
                    .all(|one| one.is_ascii_alphanumeric() || matches!(one, '.' | '_' | '-'))
        };
        let codecs = [
            ("none", Codec::None),
            ("gzip", Codec::Gzip),
            ("snappy", Codec::Snappy),
            ("lz4", Codec::Lz4),
            ("zstd", Codec::Zstd),
        ];
        Ok(KafkaConfig {
            brokers: brokers.split(',').map(address).collect::<Result<_>>()?,
            tls: self.switch("tls")?.then_some(tls),
            sasl: self.switch("sasl")?.then(sasl).transpose()?,
            topic: self.checked(
                "topic",
                is_topic,
                "use up to 249 letters, digits, dots, dashes and underscores",
            )?,
            codec: self.choice("compression_codec", &codecs)?,
        })
    }

    fn mqtt(&self) -> Result<MqttConfig> {
        let plain = ["tcp", "mqtt"].map(|scheme| (scheme, 1883, false));
        let secure = ["ssl", "tls", "tcps", "mqtts"].map(|scheme| (scheme, 8883, true));
        let (address, tls) =
            self.address("broker", &self.required("broker")?, &[&plain[..], &secure].concat())?;
        let is_topic = |name: &str| name.len() <= 65_535 && !name.contains(['+', '#', '\0']);
        Ok(MqttConfig {
            address,
            tls,
            login: self.login(),
            topic: self.checked("topic", is_topic, "use a topic without the wildcards + and #")?,
            is_exactly_once: self.choice("qos", &[("0", false), ("1", false), ("2", true)])?,
        })
    }

    fn nats(&self) -> Result<NatsConfig> {
        let schemes = [("nats", 4222, false), ("tls", 4222, true)];
        let (address, tls) = self.address("address", &self.required("address")?, &schemes)?;
        let is_token =
            |token: &str| !["", "*", ">"].contains(&token) && !token.contains(char::is_whitespace);
        let is_subject = |name: &str| name.split('.').all(is_token);
        Ok(NatsConfig {
            address,
            tls: self.tls(["client_cert", "client_key"])?,
            requires_tls: self.switch("tls")? || tls.is_some(),
            is_tls_first: self.switch("tls_handshake_first")?,
            login: self.login(),
            token: self.secret("token"),
            credentials_file: self.text("user_credentials").map(PathBuf::from),
            seed_file: self.text("nkey_seed").map(PathBuf::from),
            subject: self.checked(
                "subject",
                is_subject,
                "use a subject without spaces and wildcards",
            )?,
            uses_jetstream: self.switch("jetstream")?,
        })
    }

    fn redis(&self) -> Result<RedisConfig> {
        let schemes = [("redis", 6379, false), ("rediss", 6379, true)];
        let (address, tls) = self.address("address", &self.required("address")?, &schemes)?;
        let (user, password) = (self.text("user"), self.secret("password"));
        Ok(RedisConfig {
            address,
            tls,
            user,
            password,
            key: self.required("key")?,
            is_namespace: self.is_namespace()?,
        })
    }
}

#[cfg(test)]
mod tests;
