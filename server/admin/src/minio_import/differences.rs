//! The differences from MinIO that cannot be carried over, and that the operator has to accept.

/// Each kind of difference, and how to avoid it.
pub(super) const KINDS: &[(&str, &str)] = &[
    // Settings
    ("setting", "reset it in MinIO, and check that your clients do not need it"),
    // Identities and policies

    // Objects

    // Replication

    // Pools and drives
];
