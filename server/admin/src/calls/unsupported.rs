//! Questions about what this server does not have, answered as by a server that has none of it: tools ask them
//! before they show anything.

use basalt_iam::policy::Action;

/// One such question.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unset {
    call: (&'static str, &'static str),
    pub action: Action,
    /// JSON; or why this is not done here.
    pub answer: Result<&'static str, &'static str>,
}

const fn told(path: &'static str, action: Action, answer: &'static str) -> Unset {
    Unset { call: ("GET", path), action, answer: Ok(answer) }
}

const fn refused(path: &'static str, action: Action, why: &'static str) -> Unset {
    Unset { call: ("POST", path), action, answer: Err(why) }
}

const fn put(path: &'static str, action: Action, why: &'static str) -> Unset {
    Unset { call: ("PUT", path), action, answer: Err(why) }
}

const NO_UPDATE: &str = "`mc admin replicate update` is not implemented. To give a site another address, repeat `mc admin replicate add` with all sites.";
const NO_RESYNC: &str = "`mc admin replicate resync` is not implemented. Sites catch up by themselves; one that has lost versions is removed, and added again empty.";
const POOLS_STAY: &str = "Pools are not taken away here. Replace their drives one by one, or copy the buckets to another deployment.";
const NO_BACKLOG: &str =
    "The backlog of replication is not listed; `mc replicate status` tells how long it is.";
const KEYS_MOVE: &str = "Keys move to a new pool until it has its share; that cannot be stopped.";

const QUESTIONS: [Unset; 8] = [
    told("list-jobs", Action::ListBatchJobs, r#"{"jobs":[]}"#),
    put("site-replication/edit", Action::SiteReplicationAdd, NO_UPDATE),
    put("site-replication/resync/op", Action::SiteReplicationResync, NO_RESYNC),
    told("top/locks", Action::TopLocksInfo, "[]"),
    refused("replication/diff", Action::ReplicationDiff, NO_BACKLOG),
    refused("pools/cancel", Action::Decommission, POOLS_STAY),
    refused("pools/decommission", Action::Decommission, POOLS_STAY),
    refused("rebalance/stop", Action::Rebalance, KEYS_MOVE),
];

impl Unset {
    pub(crate) fn of(method: &str, path: &str) -> Option<Self> {
        QUESTIONS.into_iter().find(|question| question.call == (method, path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_answer_is_json() {
        for question in QUESTIONS {
            assert_eq!(Unset::of(question.call.0, question.call.1), Some(question));
            if let Ok(answer) = question.answer {
                assert!(serde_json::from_str::<serde_json::Value>(answer).is_ok(), "{answer}");
            }
        }
        assert_eq!(Unset::of("PUT", "list-jobs"), None);
    }
}
