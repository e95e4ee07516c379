//! What holds up a move, in words for the operator and with its remedy.

use basalt_engine::units::SetIndex;
use basalt_sets::set_name;

/// In rising order of urgency.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "erasure {} has to purge the keys that left it before they can return; wait about four minutes",
        set_name::of(*.0)
    )]
    Purge(SetIndex),
    /// What a set without keys still holds.
    #[error("the decommission is waiting for {0}")]
    Remaining(&'static str),
    #[error("{bucket}/{key} cannot be moved: {cause}")]
    Object { bucket: String, key: String, cause: String },
    #[error(
        "{bucket}/{key} has a version that cannot be read. Delete that version, or give up its data with \
         `basalt admin rebalance mark-lost ALIAS {bucket} -- {}`",
        quoted(key)
    )]
    Unreadable { bucket: String, key: String },
    #[error(
        "erasure {} has no room for {bucket}/{key}, which needs {} MiB at once; enlarge the drives, \
         free space, or cancel the move unless it is already returning",
        set_name::of(*set), bytes.div_ceil(1 << 20)
    )]
    Size { set: SetIndex, bucket: String, key: String, bytes: u64 },
    #[error(
        "a drive of erasure {} has no free space; enlarge its file system, or remove other files or \
         objects from it",
        set_name::of(*.0)
    )]
    Space(SetIndex),
    #[error(
        "a drive of erasure {} is offline or healing; bring it back or replace it, and wait until it is healed",
        set_name::of(*.0)
    )]
    Drive(SetIndex),
    #[error(
        "erasure {} was restored to a time before a move; put its newer drives back, or accept the \
         loss with `basalt admin activate ALIAS`",
        set_name::of(*.0)
    )]
    OlderSet(SetIndex),
    #[error("{0}")]
    Interrupted(String),
}

impl Obstacle {
    /// `is_releasing`: the drives may still keep data that has moved.
    pub fn describe(&self, is_releasing: bool) -> String {
        match self {
            Self::Size { .. } | Self::Space(_) if is_releasing => format!(
                "{self}. Waiting may be enough: the space of moved data is free about two minutes after its last download"
            ),
            _ => self.to_string(),
        }
    }
}

/// For a POSIX shell.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
