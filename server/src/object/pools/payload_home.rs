//! The second half of a move: payload follows the logs, and seals end (docs/pools.md, "Payload").
//!
//! A seal stands for the payloads of the record that it seals. They may be needed where the key lives: by its
//! head, by an archive, by a part or an object made of parts. What is needed of them is written again on the
//! sets where the records are ([`super::rewriting`]), whose versions are then described anew; what nothing needs
//! any more ends with a tombstone behind the seal.
//!
//! Until that tombstone the source has everything. It is decided only once every drive of the key's new set has
//! said that it holds its record and its shards: what is read again from there cannot be missing here.

use basalt_engine::record::{Fields, Kind, Layout, Record};
use basalt_engine::request::Orphan;
use basalt_engine::seam::Runtime;
use basalt_engine::units::{Key, Keyspace, SetIndex};
use basalt_net::mailbox::Mailbox;
use futures_util::future::join_all;

use super::seal::sealed;
use crate::object::api::Condition;
use crate::object::error::{Error, Result};
use crate::object::key::head::KeyRead;
use crate::object::key::register::Write;
use crate::object::list::Range;
use crate::object::repair::settle::Settled;
use crate::object::store::Store;
use crate::object::upload::object_key;
use crate::object::version::{Which, archived_in, archives_of};

/// Seals that are worked on at the same time.
const IN_FLIGHT: usize = 4;
/// Keyspaces whose logs move, in the order in which their payload does.
const SPACES: [Keyspace; 4] =
    [Keyspace::Objects, Keyspace::Versions, Keyspace::Uploads, Keyspace::Parts];

/// What a walk over the seals of a set came to.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Followed {
    /// Seals that were worked on.
    pub seals: u64,
    /// Those whose payload was brought home, or needed by nobody.
    pub ended: u64,
    /// What they had coded.
    pub bytes: u64,
}

impl<M: Mailbox, R: Runtime> Store<M, R> {
    /// Brings payload home that the set still has for keys that left it. `progress` is called now and then.
    pub async fn follow_logs(
        &self,
        set: SetIndex,
        mut progress: impl FnMut(Followed),
    ) -> Result<Followed> {
        let mut followed = Followed::default();
        for space in SPACES {
            for incarnation in self.incarnations(set, &[space]).await? {
                let prefix = Key::new(space, incarnation, b"");
                let mut range = Range::all(set, prefix).with_markers().with_seals();
                loop {
                    let seals = self.next_seals(set, &mut range).await?;
                    if seals.is_empty() {
                        break;
                    }
                    let ends = seals.iter().map(|(key, seal)| self.end_seal(set, key, seal));
                    for ((key, seal), ended) in seals.iter().zip(join_all(ends).await) {
                        followed.seals += 1;
                        match ended {
                            Ok(true) => {
                                followed.ended += 1;
                                followed.bytes += seal.size();
                            }
                            Ok(false) => {}
                            Err(error) => {
                                tracing::debug!(set = set.0, ?key, %error, "payload not moved yet");
                            }
                        }
                    }
                    progress(followed);
                }
            }
        }
        Ok(followed)
    }

    /// The next seals that have payload, or will be purged once they are over.
    async fn next_seals(&self, set: SetIndex, range: &mut Range) -> Result<Vec<(Key, Record)>> {
        let mut seals = Vec::new();
        while seals.len() < IN_FLIGHT {
            let Some((key, record)) = range.next_here(self).await? else { break };
            if record.kind() == Kind::Moved
                && (record.payload_count() > 0 || self.generation(set) > 0)
            {
                seals.push((key, record));
            }
        }
        Ok(seals)
    }

    /// Answers whether nothing needs the payload of the seal any more, which is over then.
    async fn end_seal(&self, set: SetIndex, key: &Key, seal: &Record) -> Result<bool> {
        if let Some(home) = self.home_of(key).await? {
            // Whoever sealed it may not have lived to bring the log over.
            let at_home = self.read_key(home, key).await?;
            let object = match key.space() {
                Keyspace::Versions => archived_in(key).map(|(object, _)| object),
                Keyspace::Uploads | Keyspace::Parts => object_key(key),
                Keyspace::Objects | Keyspace::System => Some(key.clone()),
            };
            let head = sealed(seal).map(|sealed| sealed.head.1);
            if let Some(object) = object {
                if !self.bring_payloads(home, &object).await? {
                    return Ok(false);
                }
                if let Some(head) = &head {
                    self.end_rewriting(home, &object, head.version()).await?;
                }
            }
            let operation = head.map_or(seal.operation(), |record| record.operation());
            let is_current = at_home.head().is_some_and(|(_, now)| now.operation() == operation);
            // Markers and uploads have no payload to wait for, and are not to rest on fewer drives than before.
            if seal.payload_count() == 0
                && is_current
                && matches!(self.settle_key(home, key).await?, Settled::OnLiveDrives)
            {
                return Ok(false);
            }
            let orphan = seal.payloads().next().map(|layout| Orphan {
                payload: layout.payload,
                key: key.clone(),
                operation,
                former_life: true,
                sealed: true,
                idle: std::time::Duration::ZERO,
            });
            if let Some(orphan) = orphan
                && self.needs_orphan(home, &orphan).await?
            {
                return Ok(false);
            }
        }
        let read = self.read_key_here(set, key).await?;
        if read.head().is_none_or(|(_, record)| record.operation() != seal.operation()) {
            return Ok(true);
        }
        // It goes on saying whether there were versions, whose archives may have seals of their own.
        let tombstone = self.tombstone().with_lineage(seal.lineage());
        self.write_key(set, Write::unsealing(key.clone(), tombstone, &read)).await?;
        Ok(true)
    }

    /// Writes payloads again that versions of an object have on other sets than the one where it lives. Answers
    /// whether all of its versions are whole there.
    async fn bring_payloads(&self, home: SetIndex, object: &Key) -> Result<bool> {
        let read = self.read_key(home, object).await?;
        let Some((slot, record)) = read.head() else { return Ok(true) };
        let mut are_whole = true;
        if record.lineage().is_some() {
            self.take_over_all(home, &archives_of(object)).await?;
            let mut archives = Range::all(home, archives_of(object)).with_markers().with_seals();
            while let Some((archive, _)) = archives.next(self).await? {
                let archived = self.read_key(home, &archive).await?;
                let which = archived_in(&archive).map(|(_, which)| which);
                if let (Some(which), Some((_, record))) = (which, archived.head()) {
                    are_whole &=
                        self.bring_payload(home, &archive, record, which, &archived).await?;
                }
            }
        }
        let which = Which::of(*slot, record);
        Ok(self.bring_payload(home, object, record, which, &read).await? && are_whole)
    }

    /// As [`Self::bring_payloads`], of one version, whose record stands in `key`.
    async fn bring_payload(
        &self,
        home: SetIndex,
        key: &Key,
        record: &Record,
        which: Which,
        before: &KeyRead,
    ) -> Result<bool> {
        if record.kind() != Kind::Data {
            return Ok(true);
        }
        let is_elsewhere = |layout: &Layout| layout.set != home.0;
        if !self.payloads_of(key, record).await?.iter().any(is_elsewhere) {
            return Ok(matches!(self.settle_key(home, key).await?, Settled::Fully));
        }
        let (fields, copy) = self.rewritten(home, key, record, before).await?;
        let lineage = record.lineage().map(|lineage| which.described_anew(lineage));
        let fields = Fields { lineage, ..fields };
        let condition = Condition::Record(record.operation());
        let write = Write::staged(key.clone(), Record::encode(&fields), condition, before, copy);
        match self.write_key(home, write).await {
            // It was overwritten or described anew, or is an archive by now.
            Err(Error::PreconditionFailed | Error::NoSuchKey) => Ok(false),
            written => written.map(|()| false),
        }
    }
}
