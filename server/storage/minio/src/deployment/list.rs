//! Merges the walks of all drives into one page of a listing.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::stream::FuturesUnordered;

use super::{Call, arrived};
use crate::message::{Found, Walk, Walked};
use crate::metadata::container::Parser;
use crate::quorum::{SetVotes, Vote};
use crate::version::Name;
use crate::{After, Deployment, DriveError, Error, Kind, Layout, Object, Result, SYSTEM_BUCKET};

#[derive(Clone, Debug, Default)]
pub struct ListQuery {
    pub bucket: String,
    pub prefix: Bytes,
    pub after: Option<After>,
    /// Groups keys by the delimiter `/`.
    pub folders: bool,
    /// Lists one erasure set, without joining other pools. Such a listing waits for every drive and
    /// brings inline data along, so that small objects need no further request.
    pub only_set: Option<u16>,
    pub limit: usize,
}

/// A page may be short or empty although the listing continues.
#[derive(Clone, Debug, Default)]
pub struct Page {
    pub entries: Vec<Entry>,
    pub next: Option<After>,
    /// Half the drives of a set are offline, so a key that only they have is left out.
    pub may_lack_keys: bool,
}

#[derive(Clone, Debug)]
pub enum Entry {
    /// The key may have no visible version.
    Key(Bytes, Result<Object>),
    /// The folder may have no visible key.
    Folder(Bytes),
}

impl Deployment {
    /// Lists keys in byte order.
    pub fn list(&self, query: &ListQuery) -> Call<Page> {
        self.clone().page(ListQuery { limit: query.limit.max(1), ..query.clone() }).boxed_local()
    }

    async fn page(self, query: ListQuery) -> Result<Page> {
        let this = &self;
        let mut merge = Merge { layout: self.layout(), query: &query, sets: BTreeMap::new() };
        let mut replies = FuturesUnordered::new();
        for set in
            self.0.sets.iter().copied().filter(|set| query.only_set.is_none_or(|it| it == *set))
        {
            let drives = self.drives_of(set);
            merge.sets.insert(set, vec![None; drives.len()]);
            for drive in drives {
                let walk = self.walk_of(set, &query);
                replies.push(async move { (drive, this.ask_walk(drive, walk).await) });
            }
        }
        loop {
            for (drive, reply) in arrived(&mut replies).await {
                merge.sets.entry(drive.set).or_default()[usize::from(drive.position)] = Some(reply);
            }
            if replies.is_empty() {
                return merge.page(true);
            }
            if query.only_set.is_none()
                && let Ok(page) = merge.page(false)
            {
                return Ok(page);
            }
        }
    }

    fn walk_of(&self, set: u16, query: &ListQuery) -> Walk {
        // Keys are spread evenly over the sets of a pool, so a set needs little more than its share.
        let pool = self.layout().pool_of(set).filter(|_| query.only_set.is_none());
        let limit = query.limit.min(1 << 20) as u32;
        let share = limit / pool.map_or(1, |pool| u32::from(pool.sets));
        Walk {
            style: self.style(set),
            bucket: query.bucket.clone(),
            prefix: query.prefix.clone(),
            after: query.after.clone(),
            folders: query.folders,
            with_inline: query.only_set.is_some(),
            limit: limit.min(share + share / 4 + 16),
        }
    }
}

struct Merge<'a> {
    layout: &'a Layout,
    query: &'a ListQuery,
    /// The replies by set and position.
    sets: BTreeMap<u16, Vec<Option<Result<Walked, DriveError>>>>,
}

impl Merge<'_> {
    fn walks(&self) -> impl Iterator<Item = (u16, &Walked)> {
        let sets = self.sets.iter();
        sets.flat_map(|(set, replies)| replies.iter().flatten().flatten().map(|walk| (*set, walk)))
    }

    /// Unless all drives have replied, it fails where a further reply could change the page.
    fn page(&self, has_all_replies: bool) -> Result<Page> {
        let (unlisted, mut may_lack_keys) = (Name::new(&self.query.bucket, b""), false);
        for set in self.sets.keys() {
            let votes = self.votes(*set, &unlisted);
            votes.exclude_unseen_writes()?;
            if !votes.has_enough_replies() {
                return Err(votes.unavailable());
            }
            may_lack_keys |= votes.may_hide_versions();
        }
        // Only keys that every walk has passed can be decided.
        let ends = self.walks().filter_map(|(_, walk)| walk.next.as_ref());
        let end = ends.min_by_key(|end| end.lower_bound());
        let mut names = Vec::new();
        for (set, walk) in self.walks() {
            names.extend(
                walk.entries.iter().map(|(key, it)| (key, *it == Found::Folder, Some(set))),
            );
            let is_new = |key: &&Bytes| self.query.after.as_ref().is_none_or(|it| !it.covers(key));
            let unreadable = walk.unreadable.iter().map(|(prefix, _)| prefix).filter(is_new);
            names.extend(unreadable.map(|prefix| (prefix, false, None)));
        }
        names.retain(|(key, ..)| end.is_none_or(|end| end.covers(key)));
        names.sort();
        names.dedup();
        let mut page = Page { entries: Vec::new(), next: end.cloned(), may_lack_keys };
        for same in names.chunk_by(|a, b| a.0 == b.0) {
            if page.entries.len() == self.query.limit {
                page.next = page.entries.last().map(|last| match last {
                    Entry::Key(key, _) => After::Key(key.clone()),
                    Entry::Folder(prefix) => After::Prefix(prefix.clone()),
                });
                break;
            }
            let (key, is_folder, _) = same[0];
            if is_folder {
                page.entries.push(Entry::Folder(key.clone()));
                continue;
            }
            let name = Name::new(&self.query.bucket, key);
            let holders: Vec<u16> = same.iter().filter_map(|(.., set)| *set).collect();
            let is_unreadable_folder = holders.len() < same.len();
            let checked = if is_unreadable_folder { self.check_folder(&name) } else { Ok(()) };
            match checked.and_then(|()| self.object(&name, &holders)) {
                Err(error @ Error::Unavailable(_)) if !has_all_replies => return Err(error),
                Ok(object) if object.files.is_empty() => {}
                object => page.entries.push(Entry::Key(name.key.clone(), object)),
            }
        }
        Ok(page)
    }

    /// Fails if so many drives cannot read a folder that keys in it may be missed.
    fn check_folder(&self, folder: &Name) -> Result<()> {
        let inside = Name::new(&folder.bucket, &[&folder.key[..], b"/"].concat());
        self.sets.keys().try_for_each(|set| self.votes(*set, &inside).exclude_unseen_writes())
    }

    /// `holders` are the sets in which a drive has listed the key.
    fn object(&self, name: &Arc<Name>, holders: &[u16]) -> Result<Object> {
        if self.layout.kind == Kind::Plain {
            let found = self.walks().find_map(|(_, walk)| find(walk, &name.key));
            return Object::plain(name.clone(), found.unwrap_or(&Found::Nothing));
        }
        // An upload is in the set of its future key, which is not recorded.
        let is_upload = name.bucket == SYSTEM_BUCKET && name.key.starts_with(b"multipart/");
        let homes = if is_upload { holders.to_vec() } else { self.layout.sets_of(&name.key) };
        let asked = homes.iter().filter(|set| self.sets.contains_key(set));
        let votes: Vec<_> = asked.map(|set| Arc::new(self.votes(*set, name))).collect();
        let mut object = Object::decide(self.layout, &votes)?;
        for set in holders.iter().filter(|set| !homes.contains(set)) {
            object.add_files(self.layout, &self.votes(*set, name), &[]);
            object.doubted_drives.clear();
            object.doubt = Some(format!(
                "the key has files in erasure set {}, where it does not belong",
                set + 1
            ));
        }
        Ok(object)
    }

    fn votes(&self, set: u16, name: &Arc<Name>) -> SetVotes {
        let (replies, mut parser) = (&self.sets[&set], Parser::default());
        let votes = replies.iter().map(|reply| match reply {
            None => Vote::Pending,
            Some(Err(error)) => Vote::failed(error),
            Some(Ok(walk)) => match find(walk, &name.key) {
                Some(found) => Vote::new(found, walk.is_healing, replies.len(), &mut parser),
                None => match walk.unreadable.iter().find(|it| name.key.starts_with(&it.0)) {
                    Some((_, cause)) => Vote::Offline(cause.clone()),
                    None => Vote::lacking(walk.is_healing),
                },
            },
        });
        SetVotes { set, name: name.clone(), votes: votes.collect() }
    }
}

fn find<'a>(walk: &'a Walked, key: &Bytes) -> Option<&'a Found> {
    let index = walk.entries.binary_search_by(|(other, _)| other.cmp(key)).ok()?;
    Some(&walk.entries[index].1)
}
