//! The descriptions of temporary credentials that listings show, and bounded collections of them.
//! They hold no secrets, and authentication never uses them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::records::IamRecord;

/// How many sessions of one holder are kept and listed.
pub(super) const SESSIONS_PER_HOLDER_MAX: usize = 32;
/// The limit of what one core remembers, and of what one node reports.
pub(super) const TABLE_BYTES_MAX: u64 = 4 << 20;
/// The memory of a table entry, beside its texts.
const ENTRY_BYTES: usize = 384;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Session {
    pub access_key: String,
    pub expires_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    pub(super) made_ms: u64,
    /// The key that signed its token.
    pub key: u32,
    /// The fingerprint of its holder's credentials, if the holder is root or a file user.
    #[serde(default, rename = "root", skip_serializing_if = "Option::is_none")]
    pub(super) mark: Option<String>,
}

impl Session {
    fn memory_bytes(&self, holder: &str) -> u64 {
        let policy_bytes = self.policy.as_ref().map_or(0, String::len);
        (ENTRY_BYTES + 2 * holder.len() + policy_bytes) as u64
    }
}

/// Sessions with their holders. Those of one holder are in order, newest first.
pub type SessionList = Vec<(String, Session)>;

/// Selects sessions. The default selects all.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionFilter {
    pub holder: Option<String>,
    pub access_key: Option<String>,
}

impl SessionFilter {
    pub(super) fn selects(&self, holder: &str, session: &Session) -> bool {
        self.holder.as_ref().is_none_or(|wanted| wanted == holder)
            && self.access_key.as_ref().is_none_or(|wanted| *wanted == session.access_key)
    }
}

/// One holder's newest sessions, newest first. It is stored under the holder's name.
#[derive(Default, Serialize, Deserialize)]
pub struct Sessions {
    pub(super) sessions: Vec<Session>,
}

impl IamRecord for Sessions {
    const FOLDER: &'static str = "sessions/";
}

impl Sessions {
    /// Returns the session that is left out: the oldest, or this one if it is known already.
    pub(super) fn insert(&mut self, session: Session) -> Option<Session> {
        if self.contains(&session) {
            return Some(session);
        }
        let newer = self.sessions.partition_point(|other| other.made_ms > session.made_ms);
        self.sessions.insert(newer, session);
        (self.sessions.len() > SESSIONS_PER_HOLDER_MAX).then(|| self.sessions.pop()).flatten()
    }

    fn contains(&self, session: &Session) -> bool {
        self.sessions.iter().any(|other| other.access_key == session.access_key)
    }
}

/// The newest sessions of each holder.
#[derive(Default)]
pub struct SessionTable {
    by_holder: BTreeMap<String, Sessions>,
    /// The expiry, holder and access key of each session.
    by_expiry: BTreeSet<(u64, String, String)>,
    bytes: u64,
}

impl SessionTable {
    /// Merges the lists of a node's cores into one of bounded size.
    pub fn report(lists: impl IntoIterator<Item = SessionList>) -> SessionList {
        let mut table = Self::default();
        for list in lists {
            table.extend(list);
            table.shrink_to(TABLE_BYTES_MAX);
        }
        table.into_list()
    }

    pub fn extend(&mut self, list: SessionList) {
        // Of sessions with the same time, the one that is inserted last counts as the newest.
        list.into_iter().rev().for_each(|(holder, session)| self.insert(&holder, session));
    }

    pub fn into_list(self) -> SessionList {
        let of_holder = |(holder, Sessions { sessions }): (String, Sessions)| {
            sessions.into_iter().map(move |session| (holder.clone(), session))
        };
        self.by_holder.into_iter().flat_map(of_holder).collect()
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn insert(&mut self, holder: &str, session: Session) {
        let sessions = self.by_holder.entry(holder.to_owned()).or_default();
        if sessions.contains(&session) {
            return;
        }
        self.bytes += session.memory_bytes(holder);
        self.by_expiry.insert((session.expires_ms, holder.to_owned(), session.access_key.clone()));
        if let Some(oldest) = sessions.insert(session) {
            self.bytes -= oldest.memory_bytes(holder);
            self.by_expiry.remove(&(oldest.expires_ms, holder.to_owned(), oldest.access_key));
        }
    }

    /// The selected sessions that have not expired.
    pub(super) fn select(&self, filter: &SessionFilter, now_ms: u64) -> SessionList {
        let all = self.by_holder.iter().flat_map(|(holder, Sessions { sessions })| {
            sessions.iter().map(move |session| (holder, session))
        });
        all.filter(|(holder, one)| now_ms < one.expires_ms && filter.selects(holder, one))
            .map(|(holder, session)| (holder.clone(), session.clone()))
            .collect()
    }

    pub(super) fn remove_expired(&mut self, now_ms: u64) {
        while self.by_expiry.first().is_some_and(|(expires_ms, ..)| *expires_ms <= now_ms) {
            self.remove_next_to_expire();
        }
    }

    /// Removes the sessions that expire first.
    pub(super) fn shrink_to(&mut self, bytes: u64) {
        while self.bytes > bytes {
            self.remove_next_to_expire();
        }
    }

    fn remove_next_to_expire(&mut self) {
        let (_, holder, access_key) = self.by_expiry.pop_first().expect("the table is not empty");
        let sessions = &mut self.by_holder.get_mut(&holder).expect("the maps agree").sessions;
        let index = sessions.iter().position(|session| session.access_key == access_key);
        self.bytes -= sessions.remove(index.expect("the maps agree")).memory_bytes(&holder);
        if sessions.is_empty() {
            self.by_holder.remove(&holder);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(made_ms: u64, expires_ms: u64) -> Session {
        let access_key = made_ms.to_string();
        Session { access_key, expires_ms, policy: None, made_ms, key: 0, mark: None }
    }

    fn times(list: &SessionList) -> Vec<u64> {
        list.iter().map(|(_, session)| session.made_ms).collect()
    }

    #[test]
    fn merged_lists_keep_each_of_a_holders_newest_sessions_once() {
        let list = |step: usize| -> SessionList {
            (0..=60).rev().step_by(step).map(|ms| ("ann".into(), session(ms, 99))).collect()
        };
        let merged = SessionTable::report([list(2), list(1), list(3)]);
        assert_eq!(times(&merged), Vec::from_iter((29..=60).rev()));
    }

    #[test]
    fn a_full_table_loses_the_sessions_that_expire_first() {
        let mut table = SessionTable::default();
        for (holder, made_ms, expires_ms) in [("a", 1, 90), ("b", 2, 10), ("b", 3, 50)] {
            table.insert(holder, session(made_ms, expires_ms));
        }
        table.shrink_to(table.memory_bytes() - 1);
        assert_eq!(times(&table.select(&SessionFilter::default(), 0)), [1, 3]);
        assert_eq!(times(&table.select(&SessionFilter::default(), 50)), [1]);
        table.remove_expired(90);
        assert!(table.memory_bytes() == 0 && table.by_holder.is_empty());
    }

    #[test]
    fn a_report_has_a_bounded_size() {
        let large = Session { policy: Some(" ".repeat(2048)), ..session(1, 2) };
        let list = |core: u32| -> SessionList {
            (0..1000).map(|user| (format!("{core}-{user}"), large.clone())).collect()
        };
        let report = serde_json::to_vec(&SessionTable::report((0..4).map(list))).unwrap();
        assert!((TABLE_BYTES_MAX / 2..TABLE_BYTES_MAX).contains(&(report.len() as u64)));
    }
}
