//! Finds request headers by name.
//!
//! A request has about ten headers, and is asked for about thirty that it lacks. Comparing the names
//! costs a fraction of `HeaderMap`'s lookup by text, which validates, lowercases and hashes the name.

use http::{HeaderMap, HeaderValue};

pub(crate) trait HeaderLookup {
    /// All values of a header whose name is in lower case.
    fn values_of<'a>(&'a self, name: &str)
    -> impl Iterator<Item = &'a HeaderValue> + use<'a, Self>;

    fn value_of(&self, name: &str) -> Option<&HeaderValue> {
        self.values_of(name).next()
    }

    fn has(&self, name: &str) -> bool {
        self.value_of(name).is_some()
    }
}

impl HeaderLookup for HeaderMap {
    #[inline]
    fn values_of<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a HeaderValue> + use<'a> {
        debug_assert!(!name.bytes().any(|byte| byte.is_ascii_uppercase()), "{name}");
        self.keys()
            .find(|sent| sent.as_str() == name)
            .into_iter()
            .flat_map(|sent| self.get_all(sent))
    }
}
