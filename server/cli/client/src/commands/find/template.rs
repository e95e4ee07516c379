//! Text with placeholders such as `{base}`. A value is never searched for further placeholders.

use super::walk::Found;
use crate::location::RemotePath;
use crate::units::{readable_time, size};

const URL_SECONDS: u64 = 7 * 24 * 3600;
const PLACEHOLDERS: [(&str, Placeholder); 7] = [
    ("", Placeholder::Path),
    ("base", Placeholder::Base),
    ("dir", Placeholder::Directory),
    ("version", Placeholder::Version),
    ("size", Placeholder::Size),
    ("time", Placeholder::Time),
    ("url", Placeholder::Url),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Placeholder {
    Path,
    Base,
    Directory,
    Version,
    Size,
    Time,
    Url,
}

impl Placeholder {
    fn value(self, found: &Found) -> String {
        let (directory, base) = found.path.rsplit_once('/').unwrap_or_default();
        match self {
            Self::Path => found.path.clone(),
            Self::Base if base.is_empty() => directory.rsplit('/').next().unwrap_or("").to_owned(),
            Self::Base => base.to_owned(),
            Self::Directory => if directory.is_empty() { "/" } else { directory }.to_owned(),
            Self::Version => found.version().unwrap_or_default().to_owned(),
            Self::Size => size(found.entry.size),
            Self::Time => readable_time(found.entry.modified_ms),
            Self::Url => {
                let object = found.object.as_ref().filter(|_| !base.is_empty());
                object.map(|it| presigned(it, found.version())).unwrap_or_default()
            }
        }
    }

    /// Whether the store or its users choose the value's characters. A URL has them percent-encoded.
    fn is_name(self) -> bool {
        matches!(self, Self::Path | Self::Base | Self::Directory | Self::Version)
    }
}

fn presigned(object: &RemotePath, version: Option<&str>) -> String {
    let call = object.call("GET").queries("versionId", version);
    let (mut client, is_bucket_in_host, origin) = object.remote.signer(&call);
    origin + &call.as_request(is_bucket_in_host, |it| client.presign(it, URL_SECONDS))
}

#[derive(Clone, Debug)]
enum Piece {
    Text(String),
    Value { placeholder: Placeholder, is_quoted: bool },
}

#[derive(Clone, Debug)]
pub(super) struct Template(Vec<Piece>);

impl From<&str> for Template {
    /// Braces around anything but a placeholder's name are text.
    fn from(text: &str) -> Self {
        let mut pieces = Vec::new();
        for part in text.split_inclusive('}') {
            let value = part.strip_suffix('}').and_then(|it| it.rsplit_once('{'));
            let value = value.and_then(|(before, name)| {
                let unquoted = name.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
                let known = PLACEHOLDERS.iter().find(|it| it.0 == unquoted.unwrap_or(name))?;
                Some((before, Piece::Value { placeholder: known.1, is_quoted: unquoted.is_some() }))
            });
            let (before, value) = value.map_or((part, None), |(before, it)| (before, Some(it)));
            pieces.extend((!before.is_empty()).then(|| Piece::Text(before.to_owned())));
            pieces.extend(value);
        }
        Self(pieces)
    }
}

impl Template {
    pub(super) fn fill(&self, found: &Found) -> String {
        let filled = self.0.iter().map(|piece| match piece {
            Piece::Text(text) => text.clone(),
            Piece::Value { placeholder, is_quoted: false } => placeholder.value(found),
            Piece::Value { placeholder, is_quoted: true } => {
                serde_json::Value::from(placeholder.value(found)).to_string()
            }
        });
        filled.collect()
    }

    /// The characters outside the placeholders.
    pub(super) fn text(&self) -> impl Iterator<Item = char> {
        self.0.iter().flat_map(|it| if let Piece::Text(text) = it { text } else { "" }.chars())
    }

    /// The values that come from a key, a file's name or a version ID.
    pub(super) fn names(&self, found: &Found) -> impl Iterator<Item = String> {
        self.placeholders().filter(|it| it.is_name()).map(|it| it.value(found))
    }

    pub(super) fn has_placeholder(&self) -> bool {
        self.placeholders().next().is_some()
    }

    pub(super) fn begins_with_placeholder(&self) -> bool {
        matches!(self.0.first(), Some(Piece::Value { .. }))
    }

    pub(super) fn has_url(&self) -> bool {
        self.placeholders().any(|it| it == Placeholder::Url)
    }

    fn placeholders(&self) -> impl Iterator<Item = Placeholder> {
        self.0.iter().filter_map(|piece| match piece {
            Piece::Value { placeholder, .. } => Some(*placeholder),
            Piece::Text(_) => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_template_has_placeholders() {
        let found = Found { path: "s/b/{dir}\"{}".to_owned(), ..Found::default() };
        let template = Template::from(r#"{{base}} {dir} {""} {other} {"#);
        assert_eq!(template.fill(&found), r#"{{dir}"{}} s/b "s/b/{dir}\"{}" {other} {"#);
    }
}
