//! Warns when a policy that was written for MinIO sees a proxy's address instead of the client's.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use basalt_encoding::trusted_proxies::names_client;
use basalt_iam::policy::Policy;
use http::HeaderMap;

use super::authorizer::Authorizer;
use super::conditions::Arrival;
use super::decision::Requester;

const PERIOD_MS: u64 = 60 * 60 * 1000;
/// In one period. Any client can send the headers, and name any bucket.
const WARNINGS_MAX: usize = 16;

/// The buckets that this core has warned about in the current period.
#[derive(Default)]
pub(super) struct ProxyWarnings {
    period: Cell<u64>,
    buckets: RefCell<BTreeSet<String>>,
}

impl ProxyWarnings {
    fn is_due(&self, bucket: &str, now_ms: u64) -> bool {
        let (mut buckets, period) = (self.buckets.borrow_mut(), now_ms / PERIOD_MS);
        if self.period.replace(period) != period {
            buckets.clear();
        }
        buckets.len() < WARNINGS_MAX
            && !buckets.contains(bucket)
            && buckets.insert(bucket.to_owned())
    }
}

impl Authorizer {
    pub(super) fn warn_of_untrusted_proxy(
        &self,
        requester: &Requester,
        bucket: &str,
        headers: &HeaderMap,
        arrival: Arrival,
    ) {
        let mut policies = requester.policies(Some(bucket)).chain(requester.bounds());
        if self.is_takeover
            && !arrival.is_from_trusted_proxy
            && policies.any(Policy::uses_source_address)
            && names_client(headers)
            && self.proxy_warnings.is_due(bucket, arrival.now_ms)
        {
            tracing::warn!(
                bucket,
                peer = %arrival.peer,
                "a policy depends on aws:SourceIp, and the forwarding header of an untrusted peer is \
                ignored; if the peer is your proxy, add it to BASALT_TRUSTED_PROXIES"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_is_named_once_in_a_period_and_their_number_is_bounded() {
        let warnings = ProxyWarnings::default();
        let due = [("a", 0), ("a", 1), ("b", 2), ("a", PERIOD_MS)]
            .map(|(bucket, ms)| warnings.is_due(bucket, ms));
        assert_eq!(due, [true, false, true, true]);
        let many = (0..100).filter(|number| warnings.is_due(&number.to_string(), 2 * PERIOD_MS));
        assert_eq!(many.count(), WARNINGS_MAX);
    }
}
