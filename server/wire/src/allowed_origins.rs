//! The origins whose pages may send requests to buckets that have no CORS rules.

use basalt_engine::seam::{Aside, Clock, Random, Spawn};

/// The allowed origins, as patterns with at most one `*` wildcard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origins(Vec<String>);

impl Default for Origins {
    fn default() -> Self {
        Self::parse("*")
    }
}

impl Origins {
    /// Patterns separated by commas.
    pub fn parse(text: &str) -> Self {
        let patterns = text.split(',').map(str::trim).filter(|pattern| !pattern.is_empty());
        Self(patterns.map(str::to_owned).collect())
    }

    pub fn allow(&self, origin: &str) -> bool {
        self.0.iter().any(|pattern| fits(pattern, origin))
    }
}

/// Whether `text` matches `pattern`, which may contain one `*` wildcard.
pub fn fits(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((start, end)) => {
            text.len() >= start.len() + end.len() && text.starts_with(start) && text.ends_with(end)
        }
    }
}
