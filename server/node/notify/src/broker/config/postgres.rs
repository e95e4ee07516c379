//! Reads a PostgreSQL target: its table, and its connection string in either of libpq's two forms.
//! As in libpq, `PG` variables supply what the string omits. As in MinIO, a parameter that libpq does
//! not have is a setting of the server.

use std::collections::BTreeMap;
use std::path::PathBuf;

use basalt_config::error::CommandError;
use basalt_encoding::percent;
use basalt_encoding::secret::Secret;

use super::{Result, Settings, Tls};

/// PostgreSQL truncates longer names.
const IDENTIFIER_BYTES_MAX: usize = 63;
const TICKETS_SUFFIX: &str = "_tickets";

/// The parameters that the client library takes under the same name.
const OF_CLIENT: [&str; 18] = [
    "application_name",
    "channel_binding",
    "connect_timeout",
    "dbname",
    "host",
    "hostaddr",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "load_balance_hosts",
    "options",
    "password",
    "port",
    "sslnegotiation",
    "target_session_attrs",
    "tcp_user_timeout",
    "user",
];
/// Other names, and the name in effect. The latter wins if both are given.
const ALIASES: [(&str, &str); 3] = [
    ("database", "dbname"),
    ("fallback_application_name", "application_name"),
    ("keepalives_count", "keepalives_retries"),
];
/// These choose between ways to transfer the same data.
const WITHOUT_EFFECT: [&str; 5] = [
    "binary_parameters",
    "client_encoding",
    "disable_prepared_binary_result",
    "sslcompression",
    "sslsni",
];
const UNSUPPORTED: [&str; 9] = [
    "krbspn",
    "krbsrvname",
    "require_auth",
    "requirepeer",
    "service",
    "sslcrl",
    "sslcrldir",
    "sslinline",
    "sslpassword",
];

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PostgresConfig {
    /// The parameters of the connection, without those of TLS.
    pub parameters: BTreeMap<String, Secret>,
    /// The server's settings, such as `search_path`.
    pub settings: BTreeMap<String, Secret>,
    /// Set if there is no password.
    pub password_file: Option<PathBuf>,
    pub tls: Option<Tls>,
    pub requires_tls: bool,
    /// Quoted for SQL, with its schema if that was given.
    pub table: String,
    /// The table of the latest tickets, for the `namespace` format, unless its name would be too long.
    pub tickets_table: Option<String>,
    pub is_namespace: bool,
}

impl PostgresConfig {
    fn parameter<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        self.parameters.get(name).map_or(default, Secret::reveal)
    }

    pub(super) fn place(&self) -> String {
        format!("{}:{}", self.parameter("host", "localhost"), self.parameter("port", "5432"))
    }

    /// The password in the first matching `HOST:PORT:DATABASE:USER:PASSWORD` line of a password file.
    pub fn password_in(&self, file: &str) -> Option<Secret> {
        let (host, user) = (self.parameter("host", ""), self.parameter("user", ""));
        let host = if host.starts_with('/') { "localhost" } else { host };
        let wanted = [host, self.parameter("port", "5432"), self.parameter("dbname", user), user];
        file.lines().find_map(|line| {
            let (mut fields, mut letters) = (vec![String::new()], line.chars());
            while let Some(letter) = letters.next() {
                match letter {
                    ':' if fields.len() <= wanted.len() => fields.push(String::new()),
                    '\\' => fields.last_mut()?.extend(letters.next()),
                    letter => fields.last_mut()?.push(letter),
                }
            }
            let matches =
                fields.iter().zip(wanted).all(|(field, wanted)| field == "*" || field == wanted);
            fields.get(wanted.len()).filter(|_| matches).map(Secret::new)
        })
    }
}

impl Settings<'_> {
    pub(super) fn postgres(&self) -> Result<PostgresConfig> {
        let mut parameters = self.connection_parameters()?;
        let (tls, requires_tls) = self.postgres_tls(&mut parameters)?;
        let in_home = || Some(self.environment.home()?.join(".pgpass"));
        let password_file = parameters.remove("passfile").map(PathBuf::from).or_else(in_home);
        let password_file = password_file.filter(|_| !parameters.contains_key("password"));
        let secrets = parameters.into_iter().map(|(name, value)| (name, Secret::new(value)));
        let (parameters, settings) = secrets.partition(|(name, _)| OF_CLIENT.contains(&&name[..]));

        let (is_namespace, name) = (self.is_namespace()?, self.required("table")?);
        let table = qualified_name(&name, IDENTIFIER_BYTES_MAX).ok_or_else(|| {
            let remedy = format!("use [SCHEMA.]NAME, with up to {IDENTIFIER_BYTES_MAX} letters, digits and underscores, or in double quotes");
            self.invalid("table", "it is not the name of a table", &remedy)
        })?;
        let has_tickets = is_namespace
            && qualified_name(&name, IDENTIFIER_BYTES_MAX - TICKETS_SUFFIX.len()).is_some();
        let tickets_table =
            has_tickets.then(|| format!("{}{TICKETS_SUFFIX}\"", &table[..table.len() - 1]));
        Ok(PostgresConfig {
            parameters,
            settings,
            password_file,
            tls,
            requires_tls,
            table,
            tickets_table,
            is_namespace,
        })
    }

    fn invalid_connection(&self, cause: &str) -> CommandError {
        let remedy =
            "use the form host=HOST dbname=NAME user=USER password=PASSWORD sslmode=verify-full";
        self.invalid("connection_string", cause, remedy)
    }

    fn connection_parameters(&self) -> Result<BTreeMap<String, String>> {
        let text = self.required("connection_string")?;
        let url = text.strip_prefix("postgres://").or(text.strip_prefix("postgresql://"));
        let parameters = url.map_or_else(|| keywords(&text), of_url);
        let mut parameters =
            parameters.ok_or_else(|| self.invalid_connection("it cannot be parsed"))?;
        parameters.retain(|name, value| !value.is_empty() && !WITHOUT_EFFECT.contains(&&name[..]));
        parameters
            .extract_if(.., |name, mode| name == "gssencmode" && mode != "require")
            .for_each(drop);
        if let Some(name) =
            UNSUPPORTED.iter().chain(&["gssencmode"]).find(|name| parameters.contains_key(**name))
        {
            let cause = format!("its parameter {name} is not supported");
            return Err(self.invalid("connection_string", cause, "remove that parameter"));
        }
        for (alias, name) in ALIASES {
            if let Some(value) = parameters.remove(alias) {
                parameters.entry(name.to_owned()).or_insert(value);
            }
        }
        for (name, value) in self.environment.postgres_defaults().chain([("host", "localhost")]) {
            if !parameters.keys().any(|given| given.eq_ignore_ascii_case(name)) {
                parameters.insert(name.to_owned(), value.to_owned());
            }
        }
        Ok(parameters)
    }

    /// Takes the parameters of TLS. Also returns whether TLS is required, which it is by default, as in MinIO.
    fn postgres_tls(
        &self,
        parameters: &mut BTreeMap<String, String>,
    ) -> Result<(Option<Tls>, bool)> {
        let mut take = |name| parameters.remove(name);
        let (mode, root, certificate, key) =
            (take("sslmode"), take("sslrootcert"), take("sslcert"), take("sslkey"));
        let client = match (certificate, key) {
            (Some(certificate), Some(key)) => Some((certificate.into(), key.into())),
            (Some(_), None) => return Err(self.invalid_connection("it has sslcert without sslkey")),
            (None, _) => None,
        };
        let uses_system = root.as_deref() == Some("system");
        let ca = root.filter(|_| !uses_system).map(PathBuf::from);
        let (requires_tls, verifies, checks_name) = match mode.as_deref() {
            _ if parameters["host"].starts_with('/') => return Ok((None, false)),
            Some("disable") => return Ok((None, false)),
            Some("allow" | "prefer") => (false, false, false),
            None | Some("require") => (true, ca.is_some() || uses_system, ca.is_none()),
            // Without a CA of its own, any certificate of a public CA would pass.
            Some("verify-ca") => (true, true, ca.is_none()),
            Some("verify-full") => (true, true, true),
            Some(_) => return Err(self.invalid_connection("its sslmode is unknown")),
        };
        let skips_host_name = verifies && !checks_name;
        Ok((Some(Tls { skips_verification: !verifies, skips_host_name, ca, client }), requires_tls))
    }
}

/// `name=value …`, where a value may be in single quotes and a backslash escapes.
fn keywords(mut text: &str) -> Option<BTreeMap<String, String>> {
    let mut parameters = BTreeMap::new();
    while !text.trim_start().is_empty() {
        let (name, rest) = text.split_once('=')?;
        let (name, rest) = (name.trim(), rest.trim_start());
        let (is_quoted, mut value) = (rest.starts_with('\''), String::new());
        let mut letters = rest[usize::from(is_quoted)..].chars();
        loop {
            match letters.next() {
                Some('\\') => value.push(letters.next()?),
                Some('\'') if is_quoted => break,
                None if is_quoted => return None,
                Some(letter) if is_quoted || !letter.is_whitespace() => value.push(letter),
                _ => break,
            }
        }
        if !is_parameter(name) {
            return None;
        }
        parameters.insert(name.to_owned(), value);
        text = letters.as_str();
    }
    Some(parameters)
}

/// What follows the scheme: `USER:PASSWORD@HOST:PORT/DATABASE?name=value&…`.
fn of_url(text: &str) -> Option<BTreeMap<String, String>> {
    let (text, query) = text.split_once('?').unwrap_or((text, ""));
    let (userinfo, text) = text.rsplit_once('@').unwrap_or(("", text));
    let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
    let (authority, database) = text.split_once('/').unwrap_or((text, ""));
    let (mut hosts, mut ports) = (Vec::new(), Vec::new());
    for address in authority.split(',') {
        let (host, port) = address
            .rsplit_once(':')
            .filter(|(_, port)| !port.ends_with(']'))
            .unwrap_or((address, ""));
        hosts.push(host.trim_matches(['[', ']']));
        ports.push(port);
    }
    let (host, port) = (hosts.join(","), ports.join(","));
    if !port.chars().all(|letter| letter.is_ascii_digit() || letter == ',') {
        return None;
    }
    let parts = [
        ("user", user),
        ("password", password),
        ("host", &host),
        ("port", &port),
        ("dbname", database),
    ];
    let query = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| pair.split_once('='));
    let pairs = parts.into_iter().filter(|(_, value)| !value.is_empty()).map(Some).chain(query);
    let decode = |pair: Option<(&str, &str)>| {
        let (name, value) = pair.filter(|(name, _)| is_parameter(name))?;
        Some((name.to_owned(), percent::decode(value, false)?))
    };
    pairs.map(decode).collect()
}

/// An extension's settings have a dot.
fn is_parameter(name: &str) -> bool {
    name.split('.').all(is_word)
}

fn is_word(text: &str) -> bool {
    text.starts_with(|first: char| first.is_alphabetic() || first == '_')
        && text.chars().all(|letter| letter.is_alphanumeric() || matches!(letter, '_' | '$'))
}

/// The name as SQL would read it, with every part in quotes.
fn qualified_name(text: &str, bytes_max: usize) -> Option<String> {
    let identifier = |text: &str| {
        let name = match text.strip_prefix('"') {
            Some(quoted) => {
                quoted.strip_suffix('"').filter(|name| !name.contains(['"', '\0']))?.to_owned()
            }
            None => is_word(text).then(|| text.to_ascii_lowercase())?,
        };
        (1..=bytes_max).contains(&name.len()).then(|| format!("\"{name}\""))
    };
    identifier(text).or_else(|| {
        let (schema, name) = text.split_once('.')?;
        Some(format!("{}.{}", identifier(schema)?, identifier(name)?))
    })
}
