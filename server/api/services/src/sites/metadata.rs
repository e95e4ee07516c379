//! Stores the site metadata: one entry for each item that this site has, had or learned of. Local
//! changes are detected by comparing an item with its entry, so handlers need not report them and a
//! crash loses none.
//!
//! Invariants: an entry is read before its item, and written after it only if the entry is
//! unchanged. Local changes are recorded before remote ones are applied. A deployment that rejoins
//! starts with new site metadata.

use basalt_encoding::secret::Secret;
use basalt_engine::seam::{Clock, Random};
use basalt_iam::identity::{self, EncryptedSiteEntry};
use basalt_s3::error::{Code, S3Error};
use basalt_store::Error;

use super::SiteGroup;
use super::merge::{Entry, Item, Kind, LocalItem, Stamp, State, Summary};

/// The key that holds the site ID and the summary of the site metadata.
pub(super) const SUMMARY: &str = "site-summary/own";

/// Times that an item is taken which is changed here meanwhile.
const RACES_MAX: usize = 16;

fn read(sealed: &EncryptedSiteEntry) -> Result<Entry, S3Error> {
    let (what, reason) = ("a site metadata entry".into(), "its format is not recognized".into());
    let unclear = |_| identity::Error::Unclear { what, reason }.into();
    serde_json::from_str(sealed.text.reveal()).map_err(unclear)
}

impl SiteGroup<'_> {
    pub(super) fn name_of(&self, item: &Item) -> String {
        format!("{}/{:02x}/{}/{}", self.own.ticket, item.page(), item.kind as u8, item.name)
    }

    /// Visits the entries of one page, or all entries, except locked ones.
    pub(super) async fn each_entry(
        &self,
        page: Option<u8>,
        mut show: impl FnMut(Entry),
    ) -> Result<(), S3Error> {
        let page = page.map(|page| format!("{page:02x}/")).unwrap_or_default();
        let (beginning, mut outcome) = (format!("{}/{page}", self.own.ticket), Ok(()));
        let each = |_, sealed: EncryptedSiteEntry| match read(&sealed) {
            Ok(entry) => show(entry),
            Err(_) if sealed.is_locked() => {}
            Err(failure) => outcome = Err(failure),
        };
        self.server.identities.for_each_decrypted(&beginning, each).await?;
        outcome
    }

    async fn write(&self, before: &Entry, entry: Entry) -> Result<Entry, S3Error> {
        if *before != entry {
            let text = Secret::new(serde_json::to_string(&entry).expect("texts and numbers"));
            let change = |held: Option<EncryptedSiteEntry>| {
                let held = held.filter(|held| !held.is_locked());
                let held = held.as_ref().map(read).transpose()?;
                match held.unwrap_or_else(|| Entry::blank(entry.item.clone())) == *before {
                    true => Ok(Some(EncryptedSiteEntry { text: text.clone() })),
                    false => Err(Error::Conflict.into()),
                }
            };
            self.server.update_record(&self.name_of(&entry.item), change).await?;
        }
        Ok(entry)
    }

    pub(super) async fn entry(&self, item: &Item) -> Result<Entry, S3Error> {
        let held = self.server.identities.read(&self.name_of(item)).await?;
        Ok(held.as_ref().map(read).transpose()?.unwrap_or_else(|| Entry::blank(item.clone())))
    }

    /// Records any local change to the item and returns its entry.
    pub(super) async fn notice(&self, item: &Item) -> Result<Entry, S3Error> {
        Ok(self.notice_unless_locked(item).await?.0)
    }

    pub(super) async fn find(&self, item: &Item) -> Result<Option<LocalItem>, S3Error> {
        match item.kind {
            Kind::Bucket => self.find_bucket(&item.name).await,
            _ => self.find_identity(item).await,
        }
    }

    /// Also returns whether the item's secret is locked. Other sites must not take that for a change.
    async fn notice_unless_locked(&self, item: &Item) -> Result<(Entry, bool), S3Error> {
        let before = self.entry(item).await?;
        let found = self.find(item).await?;
        if found.as_ref().is_some_and(|found| found.lacks_secret(item.kind)) {
            return Ok((before, true));
        }
        let runtime = self.server.store.runtime();
        let stamp = Stamp(runtime.wall().0, runtime.random_u64() as u32);
        let joined_ms = self.own.is_newcomer.then_some(self.own.address.joined_ms);
        let entry = before.with_local_changes(found.as_ref(), joined_ms, stamp);
        Ok((self.write(&before, entry).await?, false))
    }

    /// Merges `theirs` with the local state and applies the result to the item.
    pub(super) async fn take(&self, item: &Item, theirs: &State) -> Result<(), S3Error> {
        // A user wins no time against what is said of it by changing its secret.
        for _ in 1..RACES_MAX {
            match self.take_once(item, theirs).await {
                Err(failure) if failure.code == Code::OperationAborted => {}
                outcome => return outcome,
            }
        }
        self.take_once(item, theirs).await
    }

    async fn take_once(&self, item: &Item, theirs: &State) -> Result<(), S3Error> {
        let (mut entry, is_locked) = self.notice_unless_locked(item).await?;
        let mut state = entry.state.as_ref().map_or(theirs.clone(), |ours| ours.merged(theirs));
        if is_locked {
            return Box::pin(self.overwrite(&entry, state)).await;
        }
        if item.kind == Kind::Bucket {
            entry = Box::pin(self.retire_bucket(entry, &mut state)).await?;
        }
        if !state.life.is_over && entry.state.as_ref().is_none_or(|ours| ours.life != state.life) {
            entry =
                self.write(&entry, Entry { expected: Some(state.life), ..entry.clone() }).await?;
        }
        self.apply(&entry, &entry, state).await
    }

    /// Gives the item this state, whatever its local changes. `stored` is its entry.
    pub(super) async fn overwrite(&self, stored: &Entry, state: State) -> Result<(), S3Error> {
        let found = self.find(&stored.item).await?;
        self.apply(stored, &Entry::assumed(stored.item.clone(), found.as_ref(), state.life), state)
            .await
    }

    /// Changes the item from what `entry` describes to `state`, and then replaces its `stored` entry.
    async fn apply(&self, stored: &Entry, entry: &Entry, state: State) -> Result<(), S3Error> {
        let (item, found, values) = (&entry.item, entry.found(), state.values());
        let mark = match item.kind {
            Kind::Bucket => self.make_bucket(&item.name, found.as_ref(), values.as_ref()).await?,
            _ => {
                let wanted = values.map(|values| LocalItem { mark: state.life.birth, values });
                if wanted != found {
                    self.make_identity(entry, wanted.as_ref()).await?;
                }
                state.life.birth
            }
        };
        let life = state.life;
        let taken = Entry { item: item.clone(), state: Some(state), mark, expected: None };
        self.write(stored, taken).await?;
        // Its versions wait for that.
        if item.kind == Kind::Bucket && !life.is_over {
            self.wire(&self.same_bucket(&item.name, mark).await?, Some(life)).await?;
        }
        Ok(())
    }

    /// The summary that the site sync task last stored.
    pub(super) async fn summary(&self) -> Result<Summary, S3Error> {
        let kept = self.server.store.values().get(SUMMARY).await?.unwrap_or_default();
        let (ticket, summary): (String, Summary) =
            serde_json::from_slice(&kept).unwrap_or_default();
        Ok(if ticket == self.own.ticket { summary } else { Summary::new() })
    }

    pub(super) async fn write_summary(&self, summary: &Summary) -> Result<(), S3Error> {
        let text = serde_json::to_vec(&(&self.own.ticket, summary)).expect("numbers");
        let before = self.server.store.values().get_for_update(SUMMARY).await?;
        if before.bytes.as_deref() != Some(&text[..]) {
            self.server.store.values().update(before, Some(text.into())).await?;
        }
        Ok(())
    }
}
