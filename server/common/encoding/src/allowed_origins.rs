//! The origins whose pages may send requests to buckets that have no CORS rules.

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
        self.0.iter().any(|pattern| matches_wildcard(pattern, origin))
    }
}

/// Whether `text` matches `pattern`, which may contain one `*` wildcard.
pub fn matches_wildcard(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == text,
        Some((start, end)) => {
            text.len() >= start.len() + end.len() && text.starts_with(start) && text.ends_with(end)
        }
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_matched_by_pattern() {
        let origins = Origins::parse("https://a.example, https://*.b.example,http://localhost:*");
        for origin in ["https://a.example", "https://x.b.example", "http://localhost:3000"] {
            assert!(origins.allow(origin), "{origin}");
        }
        for origin in ["https://a.example.evil", "http://a.example", "https://b.example", ""] {
            assert!(!origins.allow(origin), "{origin}");
        }
        assert!(Origins::default().allow("null"));
        assert!(!Origins::parse("").allow("https://a.example"));
    }
}
