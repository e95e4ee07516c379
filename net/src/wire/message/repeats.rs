//! Encodes a request once for all of a node's drives. They get the same step of the protocol, apart
//! from the copy of a small object that only some of them store or return. A *repeat* stands for the
//! last request of its batch that was sent in full, with or without that copy.

use basalt_engine::request::Request;

/// If `request` can be sent as a repeat of `full`, whether it has or asks for the copy.
pub(super) fn as_repeat(full: &Request, request: &Request) -> Option<bool> {
    use Request::{Accept, Certify, Digest, DigestWithShard};
    match (full, request) {
        (Digest { key: one, .. }, Digest { key, payload }) => (one == key).then_some(*payload),
        (
            DigestWithShard { key: one, shard_bytes_max: most, if_cached: optional, .. },
            DigestWithShard { key, payload, shard_bytes_max, if_cached },
        ) => ((one, most, optional) == (key, shard_bytes_max, if_cached)).then_some(*payload),
        (
            Accept {
                epoch: e,
                key: k,
                slot: s,
                ballot: b,
                base: c,
                record: r,
                copy: own,
                fresh: f,
            },
            Accept { epoch, key, slot, ballot, base, record, copy, fresh },
        ) => {
            let is_same = (e, k, s, b, c, r, f) == (epoch, key, slot, ballot, base, record, fresh);
            (is_same && (copy.is_none() || copy == own)).then_some(copy.is_some())
        }
        (
            Certify { key: k, certificate: c, settled: s, listed: l },
            Certify { key, certificate, settled, listed },
        ) => ((k, c, s, l) == (key, certificate, settled, listed)).then_some(false),
        _ => None,
    }
}

/// The request for which a repeat of `full` stands. `None` if [`as_repeat`] gives no such repeat.
pub(super) fn repeated(full: &Request, has_copy: bool) -> Option<Request> {
    let mut request = full.clone();
    match &mut request {
        Request::Digest { payload, .. } | Request::DigestWithShard { payload, .. } => {
            *payload = has_copy;
        }
        Request::Accept { copy, .. } if !has_copy => *copy = None,
        Request::Accept { copy: Some(_), .. } => {}
        Request::Certify { .. } if !has_copy => {}
        _ => return None,
    }
    Some(request)
}
