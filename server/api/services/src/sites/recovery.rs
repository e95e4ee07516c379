//! Rebuilds the site metadata that a lost root password or master key has locked, from the other
//! sites. That also restores the secrets of the identities that they share with this site.
//!
//! Invariants: nothing is rebuilt until an operator has given the sites new shared secrets, so a
//! start with mistyped credentials changes nothing. An item with a locked entry counts as a local
//! change only if no other site knows it.

use std::collections::{BTreeMap, BTreeSet};

use basalt_iam::identity::EncryptedSiteEntry;
use basalt_s3::error::{Code, S3Error};

use super::SiteGroup;
use super::merge::{Entry, Item, State};

impl SiteGroup<'_> {
    pub(super) fn require_shared_secrets(&self) -> Result<(), S3Error> {
        let Some(site) = self.others.values().find(|site| site.secret.reveal().is_empty()) else {
            return Ok(());
        };
        let text = format!(
            "the secret for site {} is locked; restart with the previous credentials in the _OLD \
             variables, or repeat `mc admin replicate add` with all sites",
            site.address.name
        );
        Err(S3Error::new(Code::ServiceUnavailable, text))
    }

    /// The outer error says that nothing was rebuilt, and the inner one that some item was not.
    pub(super) async fn rebuild_locked_entries(&self) -> Result<Result<(), S3Error>, S3Error> {
        let (identities, mut locked) = (&self.server.identities, BTreeSet::new());
        if identities.has_locked_keys().await? {
            let note =
                |name, entry: EncryptedSiteEntry| locked.extend(entry.is_locked().then_some(name));
            identities.for_each_decrypted(&format!("{}/", self.own.ticket), note).await?;
        }
        if locked.is_empty() {
            return Ok(Ok(()));
        }
        let (count, mut outcome) = (locked.len(), Ok(()));
        let states = self.states_at_peers(&locked).await?;
        for item in states.keys() {
            locked.remove(&self.name_of(item));
        }
        for name in &locked {
            let unless_rebuilt =
                |held: Option<EncryptedSiteEntry>| Ok(held.filter(|it| !it.is_locked()));
            self.server.update_record(name, unless_rebuilt).await?;
        }
        for (item, state) in states {
            outcome = outcome.and(self.overwrite(&Entry::blank(item), state).await);
        }
        identities.publish().await?;
        if outcome.is_ok() {
            tracing::info!(
                entries = count,
                "locked site metadata was rebuilt from the other sites"
            );
        }
        Ok(outcome)
    }

    /// The merged states of the items with these entries, in the order in which to apply them.
    async fn states_at_peers(
        &self,
        names: &BTreeSet<String>,
    ) -> Result<BTreeMap<Item, State>, S3Error> {
        let page_of = |name: &String| u8::from_str_radix(name.split('/').nth(1)?, 16).ok();
        let pages: BTreeSet<u8> = names.iter().filter_map(page_of).collect();
        let mut states = BTreeMap::<Item, State>::new();
        for site in self.others.values() {
            for page in &pages {
                let response = self.ask(site, Some(*page)).await.map_err(|error| {
                    let name = &site.address.name;
                    let text = format!(
                        "locked site metadata cannot be rebuilt without site {name}: {error}"
                    );
                    S3Error::new(Code::ServiceUnavailable, text)
                })?;
                for (item, theirs) in response.states {
                    if names.contains(&self.name_of(&item)) {
                        let merged = states.get(&item).map(|known| known.merged(&theirs));
                        states.insert(item, merged.unwrap_or(theirs));
                    }
                }
            }
        }
        Ok(states)
    }
}
