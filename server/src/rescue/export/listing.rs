//! The objects or versions of one bucket that an export copies, page by page.

use std::collections::VecDeque;

use basalt_store::{
    Error, List, ListFrom, ListVersions, Listed, ListedObject, ListedVersion, Store, VersionName,
    VersionsFrom,
};
use bytes::Bytes;

use super::patiently;

const PAGE_KEYS: u32 = 1000;

pub(super) struct Item {
    pub(super) object: ListedObject,
    /// `None` unless versions are exported.
    pub(super) version: Option<VersionName>,
    pub(super) is_latest: bool,
    pub(super) is_marker: bool,
    /// Another object's key begins with this key and a slash.
    pub(super) is_also_folder: bool,
}

impl Item {
    pub(super) fn current(object: ListedObject) -> Self {
        Self { object, version: None, is_latest: true, is_marker: false, is_also_folder: false }
    }
}

enum Position {
    Objects(Option<ListFrom>),
    Versions(Option<VersionsFrom>),
}

pub(super) struct Items<'a> {
    store: &'a Store,
    bucket: &'a str,
    /// `None` after the last page, and after a failure.
    next: Option<Position>,
    page: VecDeque<Item>,
}

impl<'a> Items<'a> {
    pub(super) fn new(store: &'a Store, bucket: &'a str, with_versions: bool) -> Self {
        let first = if with_versions { Position::Versions(None) } else { Position::Objects(None) };
        Self { store, bucket, next: Some(first), page: VecDeque::new() }
    }

    pub(super) async fn next(&mut self) -> Option<Result<Item, Error>> {
        while self.page.is_empty() {
            let position = self.next.take()?;
            if let Err(error) = self.read_page(position).await {
                return Some(Err(error));
            }
        }
        let mut item = self.page.pop_front()?;
        if item.is_latest && !item.is_marker {
            // A key that cannot be checked gets the name that is safe in any case.
            item.is_also_folder = self.is_folder(&item.object.key).await.unwrap_or(true);
        }
        Some(Ok(item))
    }

    fn list(&self, prefix: Bytes, after: Option<ListFrom>, limit: u32) -> List {
        List { bucket: self.bucket.to_owned(), prefix, delimiter: None, after, limit }
    }

    async fn read_page(&mut self, position: Position) -> Result<(), Error> {
        let lister = self.store.lister();
        match position {
            Position::Objects(after) => {
                let list = self.list(Bytes::new(), after, PAGE_KEYS);
                let page = patiently(self.store, async || lister.list(list.clone()).await).await?;
                self.next = page.next.map(|from| Position::Objects(Some(from)));
                self.page.extend(page.entries.into_iter().filter_map(|entry| match entry {
                    Listed::Object(object) => Some(Item::current(object)),
                    Listed::CommonPrefix(_) => None,
                }));
            }
            Position::Versions(after) => {
                let (bucket, prefix) = (self.bucket.to_owned(), Bytes::new());
                let list =
                    ListVersions { bucket, prefix, delimiter: None, after, limit: PAGE_KEYS };
                let page = patiently(self.store, async || lister.list_versions(list.clone()).await)
                    .await?;
                self.next = page.next.map(|from| Position::Versions(Some(from)));
                self.page.extend(page.entries.into_iter().filter_map(|entry| match entry {
                    ListedVersion::Version { object, name, is_latest, is_marker } => Some(Item {
                        version: Some(name),
                        is_latest,
                        is_marker,
                        ..Item::current(object)
                    }),
                    ListedVersion::CommonPrefix(_) => None,
                }));
            }
        }
        Ok(())
    }

    /// The next key of the page usually shows that no key has `key` as its folder.
    async fn is_folder(&self, key: &Bytes) -> Result<bool, Error> {
        let prefix = Bytes::from([key, &b"/"[..]].concat());
        let next = self.page.iter().map(|item| &item.object.key).find(|other| *other != key);
        if next.is_some_and(|next| *next > prefix && !next.starts_with(&prefix)) {
            return Ok(false);
        }
        let (lister, mut after) = (self.store.lister(), None);
        loop {
            let list = self.list(prefix.clone(), after, 1);
            let page = patiently(self.store, async || lister.list(list.clone()).await).await?;
            if !page.entries.is_empty() || page.next.is_none() {
                return Ok(!page.entries.is_empty());
            }
            after = page.next;
        }
    }
}
