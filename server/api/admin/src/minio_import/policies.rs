//! Reports the imported policies that would not decide as they did in MinIO.

use basalt_encoding::trusted_proxies::TrustedProxies;
use basalt_iam::policy::{MinioDifference, PolicyOwner, minio_differences};

use super::Setup;
use super::findings::Findings;

/// `subject` names the bucket, policy or access key. An invalid document is reported elsewhere.
pub(super) fn report_differences(
    (subject, document): (&str, &[u8]),
    owner: PolicyOwner<'_>,
    setup: &Setup,
    findings: &mut Findings,
) {
    let proxies = setup.base_config.environment.get("TRUSTED_PROXIES");
    let has_proxies = proxies
        .is_some_and(|list| TrustedProxies::parse(list.value) != Ok(TrustedProxies::default()));
    let mut elements = Vec::new();
    for difference in minio_differences(document, owner).unwrap_or_default() {
        match difference {
            MinioDifference::SourceAddress if has_proxies => {}
            MinioDifference::SourceAddress => findings.differs(
                "source-address",
                subject,
                "its policy depends on aws:SourceIp and no proxy is trusted, so every client \
                 behind a proxy would have the proxy's address",
            ),
            MinioDifference::Administration => findings.differs(
                "policy-admin",
                subject,
                "its * or NotAction on all buckets allows admin actions in MinIO, but not in Basalt",
            ),
            MinioDifference::StoredTags => findings.differs(
                "policy-tags",
                subject,
                "its conditions on s3:ExistingObjectTag can also refuse copies, writes and \
                 deletes, for which MinIO ignores the stored tags",
            ),
            MinioDifference::Element(remark) => elements.push(remark),
        }
    }
    if !elements.is_empty() {
        findings.differs("policy-element", subject, elements.join("; "));
    }
}
