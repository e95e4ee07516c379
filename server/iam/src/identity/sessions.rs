//! Which temporary credentials a user, or root, has got: noted for administrators who ask, and for nothing else. No
//! request goes by it, and it holds no secret.
//!
//! Each holder has one value with its newest ones, so nothing has to be swept, and nobody fills drives by signing in.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use basalt_engine::seam::{Aside, Clock, Random, Runtime, Spawn};
use basalt_net::mailbox::Mailbox;
use futures_util::future::{Either, select};
use serde::{Deserialize, Serialize};

use super::records::Kept;
use super::{Identities, Result};

pub(super) const NOTED_MAX: usize = 32;
/// Credentials are given out after this long, noted or not.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Session {
    pub access_key: String,
    pub expires_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    pub(super) made_ms: u64,
    /// The one that signed its token.
    pub key: u32,
    /// Of its holder's credentials, where these have one.
    #[serde(default, rename = "root", skip_serializing_if = "Option::is_none")]
    pub(super) mark: Option<String>,
}

/// Of one holder, by its name; the newest first. Some may have ended.
#[derive(Default, Serialize, Deserialize)]
pub struct Sessions {
    sessions: Vec<Session>,
}

impl Kept for Sessions {
    const FOLDER: &'static str = "sessions/";
}

impl Identities {
    /// People sign in also while nothing can be written.
    pub(super) async fn note_session(&self, holder: &str, session: Session) {
        let noting = self.change::<Sessions, Infallible>(holder, |before| {
            let mut sessions = before.unwrap_or_default().sessions;
            sessions.retain(|one| one.expires_ms > session.made_ms);
            sessions.insert(0, session.clone());
            sessions.truncate(NOTED_MAX);
            Ok(Some(Sessions { sessions }))
        });
        let late = self.store.runtime().sleep(PATIENCE);
        if !matches!(select(pin!(noting), pin!(late)).await, Either::Left((Ok(()), _))) {
            tracing::debug!(holder, "temporary credentials were given out, and may not be listed");
        }
    }

    /// Those that are good now and `wanted`, each with its holder.
    pub async fn sessions(
        &self,
        wanted: impl Fn(&str, &Session) -> bool,
    ) -> Result<Vec<(String, Session)>> {
        let (now_ms, mut found) = (self.store.runtime().wall().0, Vec::new());
        for (name, noted) in self.list::<Sessions>().await? {
            for one in noted.sessions {
                if wanted(&name, &one)
                    && now_ms < one.expires_ms
                    && one.key == self.keys().await?.newest()
                    && self.holder(&name, one.mark.as_deref(), one.made_ms).await?.is_some()
                {
                    found.push((name.clone(), one));
                }
            }
        }
        Ok(found)
    }
}
