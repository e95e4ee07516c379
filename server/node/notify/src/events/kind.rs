//! Event types and their names in MinIO and S3.

/// An event type. The discriminants are sent between nodes, so add new variants at the end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Put,
    Post,
    Copy,
    CompleteUpload,
    PutTags,
    DeleteTags,
    PutRetention,
    PutLegalHold,
    Delete,
    Marker,
    Get,
    Head,
    Attributes,
    GetRetention,
    GetLegalHold,
    BucketCreated,
    BucketRemoved,
    ReplicationCompleted,
    ReplicationFailed,
    TransitionCompleted,
    TransitionFailed,
    RestoreStarted,
    RestoreCompleted,
    RestoreExpired,
}

/// An event carries the first name of its type. Rules and listeners may use any.
const NAMES: [(Kind, &str); 25] = [
    (Kind::Put, "s3:ObjectCreated:Put"),
    (Kind::Post, "s3:ObjectCreated:Post"),
    (Kind::Copy, "s3:ObjectCreated:Copy"),
    (Kind::CompleteUpload, "s3:ObjectCreated:CompleteMultipartUpload"),
    (Kind::PutTags, "s3:ObjectCreated:PutTagging"),
    (Kind::DeleteTags, "s3:ObjectCreated:DeleteTagging"),
    (Kind::PutRetention, "s3:ObjectCreated:PutRetention"),
    (Kind::PutLegalHold, "s3:ObjectCreated:PutLegalHold"),
    (Kind::Delete, "s3:ObjectRemoved:Delete"),
    (Kind::Marker, "s3:ObjectRemoved:DeleteMarkerCreated"),
    (Kind::Get, "s3:ObjectAccessed:Get"),
    (Kind::Head, "s3:ObjectAccessed:Head"),
    (Kind::Attributes, "s3:ObjectAccessed:Attributes"),
    (Kind::GetRetention, "s3:ObjectAccessed:GetRetention"),
    (Kind::GetLegalHold, "s3:ObjectAccessed:GetLegalHold"),
    (Kind::BucketCreated, "s3:BucketCreated:*"),
    (Kind::BucketRemoved, "s3:BucketRemoved:*"),
    (Kind::ReplicationCompleted, "s3:Replication:OperationCompletedReplication"),
    (Kind::ReplicationFailed, "s3:Replication:OperationFailedReplication"),
    (Kind::TransitionCompleted, "s3:ObjectTransition:Complete"),
    (Kind::TransitionCompleted, "s3:LifecycleTransition"),
    (Kind::TransitionFailed, "s3:ObjectTransition:Failed"),
    (Kind::RestoreStarted, "s3:ObjectRestore:Post"),
    (Kind::RestoreCompleted, "s3:ObjectRestore:Completed"),
    (Kind::RestoreExpired, "s3:ObjectRestore:Delete"),
];

/// Clients may ask for these, and nothing here makes them.
const NEVER: [&str; 9] = [
    "s3:LifecycleDelMarkerExpiration:Delete",
    "s3:ObjectRemoved:DeleteAllVersions",
    "s3:ObjectRemoved:NoOP",
    "s3:Replication:OperationMissedThreshold",
    "s3:Replication:OperationNotTracked",
    "s3:Replication:OperationReplicatedAfterThreshold",
    "s3:Scanner:BigPrefix",
    "s3:Scanner:LargeVersions",
    "s3:Scanner:ManyVersions",
];

impl Kind {
    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(kind, _)| *kind == self).expect("each has a name").1
    }

    pub fn is_read(self) -> bool {
        matches!(
            self,
            Self::Get | Self::Head | Self::Attributes | Self::GetRetention | Self::GetLegalHold
        )
    }
}

/// A bit set of event types.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Kinds(pub(super) u64);

impl Kinds {
    /// Adds the named event type, or a family if the name ends in `:*`. `None` if the name is
    /// unknown.
    pub fn with(self, name: &str) -> Option<Self> {
        let is_meant = |one: &str| match name.strip_suffix(":*") {
            Some("s3") => false,
            Some(family) => one.rsplit_once(':').is_some_and(|(its, _)| its == family),
            None => one == name,
        };
        let meant = NAMES.iter().filter(|(_, one)| is_meant(one));
        let bits = meant.fold(0, |bits, (kind, _)| bits | 1 << *kind as u8);
        (bits != 0 || NEVER.into_iter().any(is_meant)).then_some(Self(self.0 | bits))
    }

    pub fn have(self, kind: Kind) -> bool {
        self.0 & 1 << kind as u8 != 0
    }
}
