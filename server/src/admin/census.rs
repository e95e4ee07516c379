//! What buckets have, for those who must be answered while a set is away: then what was counted last stands for it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::seam::{Runtime, WallMs};
use basalt_engine::usage::Usage;
use basalt_net::mailbox::Mailbox;

use crate::object::{Bucket, Error, Store};

#[derive(Clone, Default)]
pub struct Known {
    pub used: Vec<(Bucket, Usage)>,
    /// `None`: never, and the figures are zero.
    pub counted_at: Option<WallMs>,
    /// Why the figures are not those of the moment.
    pub hindrance: Option<Error>,
}

/// The last whole count, on one core. Clones share it.
#[derive(Clone, Default)]
pub struct Census(Rc<RefCell<Known>>);

impl Census {
    pub async fn take<M: Mailbox, R: Runtime>(&self, store: &Store<M, R>) -> Known {
        match store.used_buckets().await {
            Ok(used) => {
                let known =
                    Known { used, counted_at: Some(store.runtime().wall()), hindrance: None };
                self.0.replace(known.clone());
                known
            }
            Err(error) => {
                let mut known = Known { hindrance: Some(error), ..self.0.borrow().clone() };
                if let Ok(buckets) = store.buckets().await {
                    known.hold_to(buckets);
                }
                known
            }
        }
    }
}

impl Known {
    /// These are the buckets that there are now.
    pub(super) fn hold_to(&mut self, buckets: Vec<Bucket>) {
        let usages: BTreeMap<_, _> =
            self.used.iter().map(|(bucket, usage)| (bucket.incarnation, *usage)).collect();
        let used = |bucket: Bucket| {
            let usage = usages.get(&bucket.incarnation).copied().unwrap_or_default();
            (bucket, usage)
        };
        self.used = buckets.into_iter().map(used).collect();
    }
}
