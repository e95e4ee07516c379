//! Fixed responses to admin calls about unsupported features. Tools make these calls before they
//! show anything, so queries are answered as by a server on which the feature is not configured.

use basalt_iam::policy::Action;

/// An admin call with a fixed response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnsupportedCall {
    call: (&'static str, &'static str),
    pub action: Action,
    /// JSON.
    pub answer: &'static str,
}

const fn constant(path: &'static str, action: Action, answer: &'static str) -> UnsupportedCall {
    UnsupportedCall { call: ("GET", path), action, answer }
}

const QUESTIONS: [UnsupportedCall; 2] = [
    constant("list-jobs", Action::ListBatchJobs, r#"{"jobs":[]}"#),
    constant("top/locks", Action::TopLocksInfo, "[]"),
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
            let answer = question.answer;
            assert!(serde_json::from_str::<serde_json::Value>(answer).is_ok(), "{answer}");
        }
        assert_eq!(UnsupportedCall::of("PUT", "list-jobs"), None);
    }
}
