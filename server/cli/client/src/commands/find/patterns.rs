//! The patterns of `find --name`, `--metadata` and `--tags`.

use regex::Regex;

const INVALID_NAME: &str =
    "expected a pattern such as *.jpg or [a-c]?; write \\[ and \\\\ for those characters";

#[derive(Clone, Debug)]
pub(super) struct NamePattern {
    text: String,
    regex: Regex,
}

impl NamePattern {
    /// `*`, `?`, `[a-z]`, `[^a-z]`, and `\` before a character that stands for itself.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let literal = |character: char| format!("\\x{{{:x}}}", u32::from(character));
        let (mut regex, mut is_in_class) = ("(?s)^".to_owned(), false);
        let mut characters = text.chars().peekable();
        while let Some(character) = characters.next() {
            match (character, is_in_class) {
                ('\\', _) => regex += &literal(characters.next().ok_or(INVALID_NAME)?),
                ('*', false) => regex += ".*",
                ('?', false) => regex += ".",
                ('[', false) => {
                    regex.push('[');
                    regex.extend(characters.next_if_eq(&'^'));
                    is_in_class = true;
                }
                ('-' | ']', true) => {
                    regex.push(character);
                    is_in_class = character == '-';
                }
                _ => regex += &literal(character),
            }
        }
        let regex = Regex::new(&(regex + "$")).ok().filter(|_| !text.is_empty());
        Ok(Self { text: text.to_owned(), regex: regex.ok_or(INVALID_NAME)? })
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        let mut segments = path.trim_end_matches('/').rsplit('/').peekable();
        segments.peek().is_some_and(|last| self.regex.is_match(last))
            || segments.any(|segment| segment == self.text)
    }
}

#[derive(Clone, Debug)]
pub(super) struct ValuePattern {
    pub(super) key: String,
    /// `None` if the value must be missing or empty.
    regex: Option<Regex>,
}

impl ValuePattern {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (key, regex) = text.split_once('=').ok_or("expected KEY=REGEX")?;
        let regex = (!regex.is_empty()).then(|| Regex::new(regex)).transpose();
        Ok(Self { key: key.to_owned(), regex: regex.map_err(|error| error.to_string())? })
    }

    pub(super) fn matches(&self, value: Option<&String>) -> bool {
        match &self.regex {
            Some(regex) => value.is_some_and(|value| regex.is_match(value)),
            None => value.is_none_or(String::is_empty),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_pattern_matches_the_last_segment_or_equals_any_segment() {
        for (pattern, matching, other) in [
            ("*.jpg", "a/b\n.jpg", "a.jpg/b"),
            ("a.b", "a.b/c", "axb"),
            ("[a-c]?", "x/bü/", "dü"),
            ("[^a&&b]", "c", "&"),
            ("\\*(", "*(", "a("),
        ] {
            let pattern = NamePattern::parse(pattern).unwrap();
            assert!(pattern.matches(matching) && !pattern.matches(other), "{pattern:?}");
        }
        for pattern in ["", "[a", "[]", "[z-a]", "a\\"] {
            assert!(NamePattern::parse(pattern).is_err(), "{pattern}");
        }
    }
}
