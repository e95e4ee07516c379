//! Reads the admin API's endless responses, which have one JSON document on each line.

use std::time::Duration;

use serde_json::Value;

use crate::error::{Error, Result};
use crate::remote::Remote;
use crate::remote::call::Call;

/// An idle server may send nothing.
const SILENCE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// Calls `show` for each document. It returns only with an error.
pub(super) fn follow(remote: &Remote, call: Call<'_>, mut show: impl FnMut(Value)) -> Result<()> {
    let mut unread = Vec::new();
    remote.stream_once(&call.timeout(SILENCE_MAX), &mut |_, piece| {
        unread.extend_from_slice(piece);
        let complete = unread.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
        for document in serde_json::Deserializer::from_slice(&unread[..complete]).into_iter() {
            show(Value::Object(document.map_err(Error::unexpected)?));
        }
        unread.drain(..complete);
        Ok(())
    })?;
    Err(Error::new("the server has closed the stream", "run the command again"))
}
