//! The names of namespaces, tables and views: their rules, their record keys and their paths in policies.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result, invalid};

/// Separates the levels of a namespace, in URLs and in record keys.
const LEVEL_SEPARATOR: &str = "\x1f";
/// Separates a name from its namespace in a record key, so that a prefix selects direct children.
const NAME_SEPARATOR: char = '\x1e';
const NAMESPACE_KEYS: &str = "namespace/";
pub(crate) const TABLE_KEYS: &str = "table/";
const NAME_BYTES_MAX: usize = 255;
/// With a table's name, a namespace must fit into a record key.
const NAMESPACE_BYTES_MAX: usize = 700;
const LEVELS_MAX: usize = 10;

/// A namespace. Without levels it stands for the warehouse, and cannot be created.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub(crate) struct Namespace(Vec<String>);

/// The name of a table or view. They share one set of names.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct TableName {
    pub(crate) namespace: Namespace,
    pub(crate) name: Name,
}

/// A valid name within a namespace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Name(String);

impl TryFrom<String> for Name {
    type Error = Error;

    fn try_from(name: String) -> Result<Self> {
        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
            let shown = String::from_iter(name.chars().take(NAME_BYTES_MAX));
            return Err(invalid(format!(
                "The name {shown:?} is not valid: it must have 1 to {NAME_BYTES_MAX} bytes, and no control characters."
            )));
        }
        if matches!(&name[..], "." | "..") {
            return Err(invalid(format!(
                "The name {name:?} is not valid, because clients remove it from the path of a URL."
            )));
        }
        Ok(Self(name))
    }
}

impl TryFrom<Vec<String>> for Namespace {
    type Error = Error;

    fn try_from(levels: Vec<String>) -> Result<Self> {
        let bytes: usize = levels.iter().map(String::len).sum();
        if levels.len() > LEVELS_MAX || bytes > NAMESPACE_BYTES_MAX {
            return Err(invalid(format!(
                "The namespace is too long: it may have {LEVELS_MAX} levels and {NAMESPACE_BYTES_MAX} bytes."
            )));
        }
        levels
            .into_iter()
            .map(|level| Ok(Name::try_from(level)?.0))
            .collect::<Result<_>>()
            .map(Self)
    }
}

impl Namespace {
    /// Parses the form in URLs, after percent-decoding.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        Vec::from_iter(text.split(LEVEL_SEPARATOR).map(str::to_owned)).try_into()
    }

    pub(crate) fn joined(&self) -> String {
        self.0.join(LEVEL_SEPARATOR)
    }

    pub(crate) fn levels(&self) -> &[String] {
        &self.0
    }

    pub(crate) fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// The parent namespace and the last level; `None` for the warehouse.
    pub(crate) fn split(&self) -> Option<TableName> {
        let (last, parent) = self.0.split_last()?;
        Some(TableName { namespace: Self(parent.to_vec()), name: Name(last.clone()) })
    }

    pub(crate) fn key(&self) -> String {
        let Some(TableName { namespace, name }) = self.split() else {
            return NAMESPACE_KEYS.into();
        };
        namespace.namespaces_prefix() + &name.0
    }

    pub(crate) fn from_key(key: &str) -> Option<Self> {
        let TableName { namespace: Self(mut levels), name } = split_key(key, NAMESPACE_KEYS)?;
        levels.push(name.0);
        Some(Self(levels))
    }

    pub(crate) fn namespaces_prefix(&self) -> String {
        format!("{NAMESPACE_KEYS}{}{NAME_SEPARATOR}", self.joined())
    }

    pub(crate) fn tables_prefix(&self) -> String {
        format!("{TABLE_KEYS}{}{NAME_SEPARATOR}", self.joined())
    }

    /// Its path in policies, which ends in a slash.
    pub(crate) fn path(&self) -> String {
        self.0.iter().map(|level| path_segment(level) + "/").collect()
    }
}

impl TableName {
    pub(crate) fn key(&self) -> String {
        self.namespace.tables_prefix() + &self.name.0
    }

    pub(crate) fn from_key(key: &str) -> Option<Self> {
        split_key(key, TABLE_KEYS)
    }

    pub(crate) fn path(&self) -> String {
        self.namespace.path() + &path_segment(&self.name.0)
    }
}

impl Name {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

fn split_key(key: &str, prefix: &str) -> Option<TableName> {
    let (namespace, name) = key.strip_prefix(prefix)?.split_once(NAME_SEPARATOR)?;
    Some(TableName { namespace: Namespace::parse(namespace).ok()?, name: Name(name.to_owned()) })
}

/// A slash in a name must not make it look like a child of another namespace.
fn path_segment(name: &str) -> String {
    name.replace('%', "%25").replace('/', "%2F")
}

impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join("."))
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.namespace.0.iter().try_for_each(|level| write!(f, "{level}."))?;
        f.write_str(&self.name.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_names_have_different_keys_and_paths() {
        let namespaces =
            ["a\x1fb", "a/b", "a%2Fb", "a.b"].map(|it| Namespace::parse(it).expect(it));
        assert_eq!(
            namespaces.each_ref().map(Namespace::path),
            ["a/b/", "a%2Fb/", "a%252Fb/", "a.b/"]
        );
        for namespace in &namespaces {
            assert_eq!(Namespace::from_key(&namespace.key()).as_ref(), Some(namespace));
            let table = TableName { namespace: namespace.clone(), name: Name("t".into()) };
            assert_eq!(TableName::from_key(&table.key()), Some(table));
        }
        for wrong in ["..", "a\x1f", "a\x1eb", "a\n", &"x".repeat(256), &["a"; 11].join("\x1f")] {
            assert!(Namespace::parse(wrong).is_err(), "{wrong:?}");
        }
    }
}
