//! Checks whether the data of a record is there: quickly by the drives' indexes, or by reading it.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_engine::record::{Kind, Layout, PayloadForm, Record};
use basalt_engine::seam::Storage;
use basalt_engine::units::{Key, OperationId, SetIndex};
use basalt_sets::format::tier_stub::Stub;
use basalt_sets::lru::Lru;
use basalt_sets::payload::read::{PayloadReader, ReadAdmission};
use basalt_store::{PayloadIo, Span, Store};
use futures_util::future::{LocalBoxFuture, Shared};
use futures_util::{FutureExt, StreamExt, stream};

use crate::drives::Drives;

const RESULTS_MAX: u64 = 4096;
const PARTS_AT_ONCE: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Check {
    /// Enough drives list a shard of every payload.
    Listed,
    /// Every byte can be read and matches its checksum.
    Intact,
}

type Outcome = Shared<LocalBoxFuture<'static, bool>>;

pub(crate) struct Shards<S> {
    reader: Rc<Reader<S>>,
    /// The checks that need more than a few lookups. A request that has timed out on one finds it
    /// here when it is repeated.
    outcomes: RefCell<Lru<(OperationId, Check), Outcome, RESULTS_MAX>>,
}

struct Reader<S> {
    drives: Rc<Drives<S>>,
    payload_io: PayloadIo,
}

impl<S: Storage> Shards<S> {
    /// `store` is asked for payloads only.
    pub(crate) fn new(drives: Rc<Drives<S>>, store: &Store) -> Self {
        let reader = Rc::new(Reader { drives, payload_io: store.payload_io() });
        Self { reader, outcomes: RefCell::default() }
    }

    pub(crate) async fn pass(&self, key: &Key, record: &Record, check: Check) -> bool {
        if Stub::remove_from(&mut record.extension()).is_some() {
            return true;
        }
        if record.payload_count() == 0 {
            return record.kind() != Kind::Lost;
        }
        if check == Check::Listed && record.form() == PayloadForm::Inline {
            return self.reader.passes(key, record, check).await;
        }
        let start = || {
            let (reader, key, record) = (Rc::clone(&self.reader), key.clone(), record.clone());
            async move { reader.passes(&key, &record, check).await }.boxed_local().shared()
        };
        let id = (record.operation(), check);
        let outcome = self.outcomes.borrow_mut().get_or_insert_with(&id, start).clone();
        outcome.await
    }
}

impl<S: Storage> Reader<S> {
    async fn passes(&self, key: &Key, record: &Record, check: Check) -> bool {
        let mut layouts = Vec::from_iter(record.payloads());
        if !self.are_listed(&layouts).await {
            return false;
        }
        if record.form() == PayloadForm::Manifest {
            match self.payload_io.whole_manifest(key, &layouts[0]).await {
                Ok(manifest) if self.are_listed(&manifest.payloads).await => {
                    layouts = manifest.payloads;
                }
                _ => return false,
            }
        }
        let to_read = layouts.into_iter().filter(|_| check == Check::Intact);
        stream::iter(to_read).all(|layout| self.is_intact(key, layout)).await
    }

    async fn are_listed(&self, layouts: &[Layout]) -> bool {
        let each = stream::iter(layouts).map(|layout| self.is_listed(layout));
        each.buffer_unordered(PARTS_AT_ONCE).all(std::future::ready).await
    }

    async fn is_listed(&self, layout: &Layout) -> bool {
        if !self.drives.has_set(layout.set) {
            return false;
        }
        let mut needed = if layout.bytes == 0 { 0 } else { layout.data_shards };
        for position in layout.drives().iter() {
            if needed > 0 && self.drives.holds(SetIndex(layout.set), position, layout.payload).await
            {
                needed -= 1;
            }
        }
        needed == 0
    }

    async fn is_intact(&self, key: &Key, layout: Layout) -> bool {
        let span = Span { start: 0, end: layout.bytes };
        let admission = Some(self.payload_io.read_budget().clone());
        // As a read that has begun, it waits for memory and does not fail for the lack of it.
        let turn = ReadAdmission { admission, has_begun: true };
        let mut reader =
            PayloadReader::new(self.payload_io.clone(), key.clone(), layout, span, turn);
        loop {
            match reader.next().await {
                Ok(Some(_)) => {}
                end => return end.is_ok(),
            }
        }
    }
}
