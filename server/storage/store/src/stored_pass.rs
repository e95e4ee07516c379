//! The position of a worker's periodic pass over the keys of a set. It is stored, so that a restart neither
//! postpones a pass nor sends it back to its beginning. Released servers read two encodings of it.

use std::time::Duration;

use basalt_engine::units::Key;
use bytes::{Buf, Bytes};
use serde_json::{Value, json};

#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct StoredPass {
    /// When the last pass finished, in milliseconds since 1970.
    pub finished_ms: Option<u64>,
    /// The last key that an unfinished pass has covered.
    pub resume_after: Option<Key>,
}

impl StoredPass {
    /// A time far in the future comes from a wrong clock, and postpones nothing.
    pub fn is_due(&self, now_ms: u64, period: Duration) -> bool {
        let is_old = |finished: u64| Duration::from_millis(finished.abs_diff(now_ms)) >= period;
        self.resume_after.is_some() || self.finished_ms.is_none_or(is_old)
    }

    /// The time (u64, 0 for none), then the key, if there is one.
    pub(crate) fn to_binary(&self) -> Bytes {
        let key = self.resume_after.as_ref().map_or(&[][..], Key::as_bytes);
        [&self.finished_ms.unwrap_or(0).to_le_bytes(), key].concat().into()
    }

    pub(crate) fn from_binary(mut bytes: Bytes) -> Self {
        let finished_ms = bytes.try_get_u64_le().ok().filter(|time| *time > 0);
        Self { finished_ms, resume_after: Key::from_stored(&bytes) }
    }

    pub fn to_json(&self) -> Bytes {
        let key = self.resume_after.as_ref().map(Key::as_bytes);
        json!({ "finished_ms": self.finished_ms, "resume_after": key }).to_string().into()
    }

    pub fn from_json(bytes: Bytes) -> Self {
        let mut stored: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let key = stored.get_mut("resume_after").map(Value::take).unwrap_or_default();
        let key = serde_json::from_value::<Vec<u8>>(key).ok();
        Self {
            finished_ms: stored["finished_ms"].as_u64(),
            resume_after: key.and_then(|it| Key::from_stored(&it)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::progress::comparison_key;

    #[test]
    fn a_pass_is_due_when_none_has_finished_within_the_period() {
        let is_due = |finished_ms, resume_after| {
            let pass = StoredPass { finished_ms, resume_after };
            assert_eq!(StoredPass::from_binary(pass.to_binary()), pass);
            assert_eq!(StoredPass::from_json(pass.to_json()), pass);
            pass.is_due(5_000, Duration::from_secs(1))
        };
        assert!(is_due(None, None));
        assert!(is_due(Some(4_000), None));
        assert!(!is_due(Some(4_001), None));
        assert!(is_due(Some(4_001), Some(comparison_key())), "it was interrupted");
        assert!(is_due(Some(9_000), None), "a clock was ahead");
    }

    #[test]
    fn the_json_is_that_of_released_servers() {
        let pass = StoredPass { finished_ms: Some(7), resume_after: Some(comparison_key()) };
        let key = format!("{:?}", comparison_key().as_bytes()).replace(' ', "");
        assert_eq!(pass.to_json(), format!(r#"{{"finished_ms":7,"resume_after":{key}}}"#));
    }
}
