//! Fixed responses to admin calls about unsupported features. Tools make these calls before they
//! show anything, so queries are answered as by a server on which the feature is not configured.

use basalt_iam::policy::Action;

/// An admin call with a fixed response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnsupportedCall {
    call: (&'static str, &'static str),
    pub action: Action,
    /// JSON; or why this is not done here.
    pub answer: Result<&'static str, &'static str>,
}

const fn constant(path: &'static str, action: Action, answer: &'static str) -> UnsupportedCall {
    UnsupportedCall { call: ("GET", path), action, answer: Ok(answer) }
}

const fn refused(path: &'static str, action: Action, why: &'static str) -> UnsupportedCall {
    UnsupportedCall { call: ("POST", path), action, answer: Err(why) }
}

const POOLS_STAY: &str = "Decommissioning pools is not supported. Replace their drives one by one, or copy the buckets to \
 another deployment.";
const KEYS_MOVE: &str =
    "Rebalancing cannot be stopped; it runs until the new pool has its share of the keys.";

const QUESTIONS: [UnsupportedCall; 5] = [
    constant("list-jobs", Action::ListBatchJobs, r#"{"jobs":[]}"#),
    constant("top/locks", Action::TopLocksInfo, "[]"),
    refused("pools/cancel", Action::Decommission, POOLS_STAY),
    refused("pools/decommission", Action::Decommission, POOLS_STAY),
    refused("rebalance/stop", Action::Rebalance, KEYS_MOVE),
];

impl UnsupportedCall {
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
            assert_eq!(UnsupportedCall::of(question.call.0, question.call.1), Some(question));
            if let Ok(answer) = question.answer {
                assert!(serde_json::from_str::<serde_json::Value>(answer).is_ok(), "{answer}");
            }
        }
        assert_eq!(UnsupportedCall::of("PUT", "list-jobs"), None);
    }
}
