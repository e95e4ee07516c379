//! Records the temporary credentials issued to a user or root, only so that administrators can list
//! them. Authentication never uses these records, and they hold no secrets.
//!
//! Each holder has one value with its newest sessions, so no sweeping is needed and sign-ins cannot
//! fill the drives.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use basalt_engine::seam::Clock;
use futures_util::future::{Either, select};
use serde::{Deserialize, Serialize};

use super::records::IamRecord;
use super::{Identities, Result};

pub(super) const RECORDED_SESSIONS_MAX: usize = 32;
/// After this timeout, credentials are issued even if they were not recorded.
pub(super) const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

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

/// One holder's sessions, newest first, stored under its name. Some may have expired.
#[derive(Default, Serialize, Deserialize)]
pub struct Sessions {
    sessions: Vec<Session>,
}

impl IamRecord for Sessions {
    const FOLDER: &'static str = "sessions/";
}

impl Identities {
    /// Records a session on a best-effort basis: sign-in must work without write quorum.
    pub(super) async fn record_session(&self, holder: &str, session: Session) {
        let noting = self.change::<Sessions, Infallible>(holder, |before| {
            let mut sessions = before.unwrap_or_default().sessions;
            sessions.retain(|one| one.expires_ms > session.made_ms);
            sessions.insert(0, session.clone());
            sessions.truncate(RECORDED_SESSIONS_MAX);
            Ok(Some(Sessions { sessions }))
        });
        let late = self.store.runtime().sleep(RECORD_TIMEOUT);
        if !matches!(select(pin!(noting), pin!(late)).await, Either::Left((Ok(()), _))) {
            tracing::debug!(
                holder,
                "temporary credentials were issued but may be missing from listings"
            );
        }
    }

    /// The valid sessions that are `wanted`, each with its holder.
    pub async fn sessions(
        &self,
        wanted: impl Fn(&str, &Session) -> bool,
    ) -> Result<Vec<(String, Session)>> {
        let (now_ms, mut found) = (self.store.runtime().wall().0, Vec::new());
        let mut holders = self.records::<Sessions>().await?;
        while let Some((name, noted)) = holders.next().await? {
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
