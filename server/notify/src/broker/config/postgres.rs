//! Reads a PostgreSQL target: its table, and its connection string in either of libpq's two forms.

use std::collections::BTreeMap;
use std::path::PathBuf;

use basalt_wire::percent;
use basalt_wire::secret::Secret;

use super::{Address, Result, Settings, Tls};

/// PostgreSQL truncates longer names.
const IDENTIFIER_BYTES_MAX: usize = 63;
const TICKETS_SUFFIX: &str = "_tickets";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PostgresConfig {
    /// The parameters of the connection, without those of TLS.
    pub parameters: BTreeMap<String, Secret>,
    pub tls: Option<Tls>,
    pub requires_tls: bool,
    /// Quoted for SQL, with its schema if that was given.
    pub table: String,
    /// The table of the latest tickets, for the `namespace` format.
    pub tickets_table: String,
    pub is_namespace: bool,
}

impl PostgresConfig {
    pub(super) fn place(&self) -> String {
        let get = |name, default| self.parameters.get(name).map_or(default, Secret::reveal);
        format!("{}:{}", get("host", "localhost"), get("port", "5432"))
    }
}

impl Settings<'_> {
    pub(super) fn postgres(&self) -> Result<PostgresConfig> {
        let invalid = |cause: &str| {
            let remedy = "use the form host=HOST dbname=NAME user=USER password=PASSWORD sslmode=verify-full";
            self.invalid("connection_string", cause, remedy)
        };
        let text = self.required("connection_string")?;
        let url = text.strip_prefix("postgres://").or(text.strip_prefix("postgresql://"));
        let parameters = url.map_or_else(|| keywords(&text), of_url);
        let mut parameters = parameters.ok_or_else(|| invalid("it cannot be parsed"))?;
        parameters.entry("host".to_owned()).or_insert_with(|| "localhost".to_owned());
        let mut file = |name| parameters.remove(name).map(PathBuf::from);
        let (ca, client) = (file("sslrootcert"), file("sslcert").zip(file("sslkey")));
        // As in MinIO, TLS is required by default. As in libpq, a CA makes that verify the server.
        let (uses_tls, requires_tls, verifies) = match parameters.remove("sslmode").as_deref() {
            Some("disable") => (false, false, false),
            Some("allow" | "prefer") => (true, false, false),
            None | Some("require") => (true, true, ca.is_some()),
            Some("verify-ca" | "verify-full") => (true, true, true),
            Some(_) => return Err(invalid("its sslmode is unknown")),
        };

        let is_namespace = self.is_namespace()?;
        let bytes_max = IDENTIFIER_BYTES_MAX - if is_namespace { TICKETS_SUFFIX.len() } else { 0 };
        let table = qualified_name(&self.required("table")?, bytes_max).ok_or_else(|| {
            let remedy = format!("use [SCHEMA.]NAME, with up to {bytes_max} letters, digits and underscores, or in double quotes");
            self.invalid("table", "it is not the name of a table", &remedy)
        })?;
        Ok(PostgresConfig {
            parameters: parameters
                .into_iter()
                .map(|(name, value)| (name, Secret::new(value)))
                .collect(),
            tls: uses_tls.then_some(Tls { skips_verification: !verifies, ca, client }),
            requires_tls,
            tickets_table: format!("{}{TICKETS_SUFFIX}\"", &table[..table.len() - 1]),
            table,
            is_namespace,
        })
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
        if !is_word(name) {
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
    let Address { host, port } =
        Address::parse(if authority.is_empty() { "localhost" } else { authority }, 5432)?;
    let port = port.to_string();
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
        let (name, value) = pair.filter(|(name, _)| is_word(name))?;
        Some((name.to_owned(), percent::decode(value, false)?))
    };
    pairs.map(decode).collect()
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
