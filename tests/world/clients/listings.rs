//! Listings, recorded as an observation of each key.

use basalt_engine::seam::{Clock, Moment};
use basalt_store::{List, ListFrom, Listed};
use bytes::Bytes;

use super::{Answer, BUCKETS, Client, Name};
use crate::history::Need;

impl Client {
    pub(super) async fn list(&mut self, bucket: usize) {
        let limit = 1 + self.prng.below(5) as u32;
        let grouped = self.prng.below(3) == 0;
        let prefix = [&b""[..], b"a", b"a/", b"c"][self.prng.index(4)];
        let (start, answer) = self
            .ask(move |store| async move {
                let mut after: Option<ListFrom> = None;
                let mut listed = Vec::new();
                loop {
                    let list = List {
                        bucket: BUCKETS[bucket].to_owned(),
                        prefix: Bytes::from_static(prefix),
                        delimiter: grouped.then(|| Bytes::from_static(b"/")),
                        after: after.take(),
                        limit,
                    };
                    let listing = store.lister().list(list).await?;
                    listed.extend(listing.entries);
                    match listing.next {
                        Some(next) => after = Some(next),
                        None => return Ok(listed),
                    }
                }
            })
            .await;
        let Answer::Done(Ok(listed)) = answer else { return };
        self.note_list(bucket, start, prefix, grouped, &listed);
    }

    fn note_list(
        &mut self,
        bucket: usize,
        start: Moment,
        prefix: &[u8],
        grouped: bool,
        listed: &[Listed],
    ) {
        let end = self.runtime.now();
        let names: Vec<&Bytes> = listed
            .iter()
            .map(|entry| match entry {
                Listed::Object(object) => &object.key,
                Listed::CommonPrefix(prefix) => prefix,
            })
            .collect();
        assert!(names.windows(2).all(|two| two[0] < two[1]), "a listing out of order: {names:?}");
        for key in self.shared.keys() {
            if !key.starts_with(prefix) {
                continue;
            }
            let group = grouped
                .then(|| key[prefix.len()..].iter().position(|&byte| byte == b'/'))
                .flatten()
                .map(|at| key.slice(..prefix.len() + at + 1));
            let found = listed.iter().find_map(|entry| match entry {
                Listed::Object(object) if group.is_none() && object.key == key => {
                    Some(Some(object.etag.to_string()))
                }
                Listed::CommonPrefix(prefix) if group.as_ref() == Some(prefix) => Some(None),
                _ => None,
            });
            let need = match found {
                None => Need::Is(None),
                Some(Some(etag)) => Need::Is(Some(self.shared.value(&etag, None))),
                // A common prefix shows that some key under it exists, but not which.
                Some(None) => continue,
            };
            let client =
                format!("client {} list {:?}", self.number, prefix.escape_ascii().to_string());
            self.shared.with(&Name::Key(bucket, key), |r| r.read(start, end, need, client));
        }
    }
}
