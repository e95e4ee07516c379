//! The path of each object in an export. No I/O.
//!
//! A path is the bucket and the key, except where a part of the key cannot be a file's name. Such a
//! part is shortened, and gets [`MARK`] and a hash of the original.
//!
//! Invariants: no part of a path is empty, `.` or `..`, or contains a slash. No two objects have
//! the same path, because a part that contains the mark by itself is changed too.

use std::fmt;

use basalt_encoding::hex::hex_into;
use sha2::{Digest, Sha256};

use super::directory::OWN;
use super::listing::Item;

const MARK: &str = "~basalt-";
const NAME_BYTES_MAX: usize = 255;
/// What is kept of a changed part. The rest is room for the hash and a version id.
const KEPT_BYTES_MAX: usize = 150;

/// What the directory's file system can tell apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Naming {
    Exact,
    /// It ignores case, as exFAT and SMB shares do. Those also reject or alter some characters.
    Portable,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct RelativePath {
    pub(super) directories: Vec<String>,
    /// `None` for a bucket, and for an empty object whose key ends in a slash.
    pub(super) file: Option<String>,
    pub(super) is_renamed: bool,
}

impl RelativePath {
    pub(super) fn of_bucket(bucket: &str, naming: Naming) -> Self {
        let mut path = Self { directories: Vec::new(), file: None, is_renamed: false };
        let name = path.name(bucket.as_bytes(), naming, bucket == OWN);
        path.directories.push(name);
        path
    }

    pub(super) fn of(bucket: &str, item: &Item, naming: Naming) -> Self {
        let mut path = Self::of_bucket(bucket, naming);
        let mut parts = item.object.key.split(|byte| *byte == b'/');
        let last = parts.next_back().unwrap_or_default();
        for part in parts {
            let name = path.name(part, naming, false);
            path.directories.push(name);
        }
        path.file = match item.version.filter(|_| !item.is_latest) {
            Some(version) => {
                path.directories.splice(..0, [OWN, "versions"].map(str::to_owned));
                let name = path.name(last, naming, last.len() > KEPT_BYTES_MAX);
                Some(format!("{name}{MARK}version-{version}"))
            }
            None if last.is_empty() && item.object.size == 0 => None,
            None if item.is_also_folder => Some(path.name(last, naming, true) + "-file"),
            None => Some(path.name(last, naming, false)),
        };
        path
    }

    fn name(&mut self, part: &[u8], naming: Naming, must_change: bool) -> String {
        let text = String::from_utf8_lossy(part);
        if !must_change && is_usable(part, naming) {
            return text.into_owned();
        }
        self.is_renamed = true;
        let kept = &text[..text.floor_char_boundary(KEPT_BYTES_MAX)];
        let is_unsafe = |it: char| {
            it == '~'
                || it.is_control()
                || naming == Naming::Portable && !is_portable(it.to_ascii_lowercase())
        };
        let mut name = kept.replace(is_unsafe, "_") + MARK;
        hex_into(&Sha256::digest(part)[..16], &mut name);
        name
    }
}

fn is_usable(part: &[u8], naming: Naming) -> bool {
    let Ok(text) = str::from_utf8(part) else { return false };
    let is_name =
        !matches!(text, "" | "." | "..") && text.len() <= NAME_BYTES_MAX && !text.contains('\0');
    let suits_naming =
        naming == Naming::Exact || text.chars().all(is_portable) && !text.ends_with(['.', ' ']);
    is_name && suits_naming && !text.contains(MARK)
}

fn is_portable(character: char) -> bool {
    matches!(character, ' '..='}')
        && !character.is_ascii_uppercase()
        && !r#""*:<>?\|"#.contains(character)
}

impl fmt::Display for RelativePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.directories.iter().try_for_each(|directory| write!(f, "{directory}/"))?;
        f.write_str(self.file.as_deref().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use basalt_store::{ListedObject, VersionName};

    use super::{Item, NAME_BYTES_MAX, Naming, RelativePath};

    fn item(key: &str) -> Item {
        Item::current(ListedObject::new(key.to_owned().into(), Default::default()))
    }

    #[test]
    fn ordinary_keys_keep_their_names() {
        for key in ["a/b.txt", "100% ü/~x", ".hidden/...", &"x".repeat(255)] {
            let path = RelativePath::of("photos", &item(key), Naming::Exact);
            assert_eq!((path.to_string(), path.is_renamed), (format!("photos/{key}"), false));
        }
    }

    #[test]
    fn all_paths_are_distinct_and_no_file_is_a_directory_of_another() {
        let (long, marked) = ("é".repeat(200), RelativePath::of("b", &item(".."), Naming::Exact));
        let parts = [
            "",
            ".",
            "..",
            "a",
            "A",
            "a.",
            "a:",
            &long,
            &format!("{long}x"),
            &marked.file.unwrap(),
        ];
        let pairs =
            parts.iter().flat_map(|one| parts.iter().map(move |other| format!("{one}/{other}")));
        let keys = Vec::from_iter(pairs.chain(parts[1..].iter().map(|it| it.to_string())));
        for naming in [Naming::Exact, Naming::Portable] {
            let (mut files, mut directories) = (BTreeSet::new(), BTreeSet::new());
            let fold =
                |path: String| if naming == Naming::Portable { path.to_lowercase() } else { path };
            for key in &keys {
                let current = Item { is_also_folder: !key.contains('/'), ..item(key) };
                let noncurrent =
                    Item { version: Some(VersionName::Null), is_latest: false, ..item(key) };
                for path in [current, noncurrent].map(|it| RelativePath::of("b", &it, naming)) {
                    for part in path.directories.iter().chain(&path.file) {
                        assert!(
                            !["", ".", ".."].contains(&part.as_str()) && !part.contains('/'),
                            "{path}"
                        );
                        assert!(part.len() <= NAME_BYTES_MAX, "{path}");
                    }
                    directories.insert(fold(path.directories.join("/")));
                    assert!(files.insert(fold(path.to_string())), "{key:?} shares {path}");
                }
            }
            assert!(files.is_disjoint(&directories));
        }
    }
}
