//! Filters events by key prefix and suffix.

/// A key prefix and suffix. As in MinIO, `*` in either matches any text.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Filter {
    pub prefix: Option<String>,
    pub suffix: Option<String>,
}

impl Filter {
    pub fn passes(&self, key: &str) -> bool {
        let [mut front, mut back] =
            [&self.prefix, &self.suffix].map(|one| one.as_deref().unwrap_or_default().split('*'));
        let (first, last) =
            (front.next().unwrap_or_default(), back.next_back().unwrap_or_default());
        let Some(between) = key.strip_prefix(first).and_then(|rest| rest.strip_suffix(last)) else {
            return false;
        };
        front.chain(back).try_fold(between, |rest, piece| Some(rest.split_once(piece)?.1)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_the_prefix_and_then_the_suffix() {
        for (prefix, suffix, key, expected) in [
            ("", "", "", true),
            ("a/", ".jpg", "a/b/c.jpg", true),
            ("a/", ".jpg", "b/a/c.jpg", false),
            ("a/", ".jpg", "a/c.jpg.txt", false),
            ("ab", "bc", "abc", false),
            ("*", "*.jpg", ".jpg", true),
            ("a/*/in/", "", "a/b/in/c", true),
            ("a/*/in/", "", "a/b/out/c", false),
        ] {
            let filter = Filter { prefix: Some(prefix.into()), suffix: Some(suffix.into()) };
            assert_eq!(filter.passes(key), expected, "{filter:?} and {key}");
        }
    }
}
