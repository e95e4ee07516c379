//! People of a directory who have temporary credentials. A token says who somebody was when it signed in; this is what the
//! directory has said of it since ([`super::directory`]), and counts in its place.
//!
//! Invariant: a visitor is kept for as long as any token that was noted here may be good.

use std::convert::Infallible;
use std::pin::pin;

use basalt_engine::seam::Runtime;
use basalt_net::mailbox::Mailbox;
use futures_util::future::{Either, select};
use serde::{Deserialize, Serialize};

use super::sessions::PATIENCE;
use super::{Identities, Kept, Result, Unchanged};
use crate::sign_in::{Guest, Source};

/// Clocks of nodes are not that far apart.
const GRACE_MS: u64 = 3_600_000;

/// By its distinguished name.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Visitor {
    pub(super) guest: Guest,
    /// When the directory said so: tokens that are no newer go by it.
    known_ms: u64,
    /// When it was last found to have left: tokens that are no newer have ended.
    left_ms: u64,
    /// When its last token expires.
    until_ms: u64,
}

impl Kept for Visitor {
    const FOLDER: &'static str = "visitor/";
}

impl Visitor {
    fn is_over(&self, now_ms: u64) -> bool {
        self.until_ms.saturating_add(GRACE_MS) < now_ms
    }
}

impl<M: Mailbox, R: Runtime> Identities<M, R> {
    /// It gets a token that is `good` from and until then. People sign in also while nothing can be written.
    pub(super) async fn note_visitor(&self, guest: &Guest, good: (u64, u64)) {
        let Source::Ldap { .. } = guest.source else { return };
        let noting = async {
            let mut has_changed = false;
            self.change_visitor(&guest.name, |before| {
                has_changed = before.as_ref().is_some_and(|before| before.guest != *guest);
                let (known_ms, left_ms, until_ms) =
                    before.map_or((0, 0, 0), |it| (it.known_ms, it.left_ms, it.until_ms));
                let (known_ms, until_ms) = (known_ms.max(good.0), until_ms.max(good.1));
                Some(Visitor { guest: guest.clone(), known_ms, left_ms, until_ms })
            })
            .await?;
            if has_changed { self.publish().await } else { Ok(()) }
        };
        let late = self.store.runtime().sleep(PATIENCE);
        if !matches!(select(pin!(noting), pin!(late)).await, Either::Left((Ok(()), _))) {
            tracing::warn!(
                owner = guest.name,
                "temporary credentials were given out while drives were slow or missing, and may not follow the directory"
            );
        }
    }

    /// Who the `guest` of a token that was made then is by now; `None` where it has left.
    pub(super) async fn as_last_known(&self, guest: Guest, made_ms: u64) -> Result<Option<Guest>> {
        let Source::Ldap { .. } = guest.source else { return Ok(Some(guest)) };
        let Some(visitor) = self.read::<Visitor>(&guest.name).await? else {
            return Ok(Some(guest));
        };
        if made_ms <= visitor.left_ms || self.providers().await?.standing(&guest).is_none() {
            return Ok(None);
        }
        Ok(Some(if made_ms <= visitor.known_ms { visitor.guest } else { guest }))
    }

    /// Those with a token that may be good. Whoever's have all expired is forgotten.
    pub(super) async fn visitors(&self) -> Result<Vec<Guest>> {
        let (now_ms, mut present) = (self.store.runtime().wall().0, Vec::new());
        for (name, visitor) in self.list::<Visitor>().await? {
            if visitor.is_over(now_ms) {
                self.change_visitor(&name, |one| one.filter(|one| !one.is_over(now_ms))).await?;
            } else if visitor.left_ms < visitor.known_ms {
                present.push(visitor.guest);
            }
        }
        Ok(present)
    }

    /// Unless it has signed in as another one since it `was` that guest.
    pub(super) async fn let_visitor_follow(&self, was: &Guest, now: Option<&Guest>) -> Result<()> {
        let now_ms = self.store.runtime().wall().0;
        let follow = |visitor: Visitor| {
            let known_ms = visitor.known_ms.max(now_ms);
            match now {
                _ if visitor.guest != *was => visitor,
                Some(now) => Visitor { guest: now.clone(), known_ms, ..visitor },
                None => Visitor { known_ms, left_ms: known_ms, ..visitor },
            }
        };
        self.change_visitor(&was.name, |visitor| visitor.map(follow)).await?;
        if now.is_none() {
            tracing::info!(
                owner = was.name,
                "temporary credentials end, since the directory knows their owner no more"
            );
        }
        self.publish().await
    }

    async fn change_visitor(
        &self,
        name: &str,
        mut change: impl FnMut(Option<Visitor>) -> Option<Visitor>,
    ) -> Result<()> {
        match self.change::<_, Infallible>(name, |visitor| Ok(change(visitor))).await {
            Ok(()) => Ok(()),
            Err(Unchanged::Failed(error)) => Err(error),
            Err(Unchanged::Refused(never)) => match never {},
        }
    }
}
