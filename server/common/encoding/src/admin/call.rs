//! Query parameters and body formats shared by the admin calls.

/// The format of a request or response body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyFormat {
    Nothing,
    /// JSON.
    Plain,
    /// JSON or settings text, encrypted with the caller's secret key.
    Sealed,
    /// A zip of documents.
    Archive,
}

/// The query parameters of a call. Names may repeat.
#[derive(Debug, Default)]
pub struct Parameters(Vec<(String, String)>);

impl Parameters {
    pub fn new(parameters: impl IntoIterator<Item = (String, String)>) -> Self {
        Self(parameters.into_iter().collect())
    }

    /// The value of a single-valued parameter; empty if it is absent.
    pub fn one(&self, name: &str) -> &str {
        let found = self.0.iter().find(|(there, _)| there == name);
        found.map_or("", |(_, value)| value)
    }

    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(there, _)| there == name).map(|(_, value)| value.as_str())
    }
}
