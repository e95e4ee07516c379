//! Measures the network by downloading generated data from nodes. No drive takes part.

use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{GRACE, Outcome, Outcomes, explain_old_release};
use crate::load;
use basalt_s3_client::{Access, Client, Request};

/// Divided among the senders. One connection cannot fill a fast or bonded link.
pub(super) const CONNECTIONS: usize = 16;
const PIECE_BYTES: usize = 256 << 10;
const PIECES: usize = 16;
const RESPONSE_BYTES: u64 = (PIECES * PIECE_BYTES) as u64;

#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Link {
    pub(crate) bytes_per_second: f64,
}

/// The response body of `bench/data`.
pub fn data() -> impl Iterator<Item = &'static [u8]> {
    static PIECE: LazyLock<Vec<u8>> = LazyLock::new(|| load::random_bytes(PIECE_BYTES));
    std::iter::repeat_n(PIECE.as_slice(), PIECES)
}

/// Downloads from all senders at the same time.
pub(crate) fn measure(senders: &[String], access: &Access, duration: Duration) -> Outcomes<Link> {
    let request = Request::new("GET", "minio", "admin/v3/bench/data");
    let links = load::for_each(senders, &|sender| {
        let connect = |_| Client::with_access(sender, access, GRACE);
        let mut clients: Vec<_> = (0..CONNECTIONS.div_ceil(senders.len())).map(connect).collect();
        let load = load::run(&mut clients, duration, &|client, _, _| {
            client.transfer(&request, RESPONSE_BYTES).map_err(explain_old_release)?;
            Ok(Some(RESPONSE_BYTES))
        })?;
        Ok(Link { bytes_per_second: load.per_second() })
    });
    senders.iter().cloned().zip(links.into_iter().map(Outcome::from)).collect()
}

/// The bytes per second over all links; `None` if a link was not measured.
pub(crate) fn total(links: &Outcomes<Link>) -> Option<f64> {
    links.values().map(|link| Some(link.result()?.bytes_per_second)).sum()
}
