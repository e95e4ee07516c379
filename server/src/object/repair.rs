//! Healing of an erasure set: settling records, comparing drives, healing replacement drives,
//! changing membership, inspecting versions on demand, and marking unrecoverable versions as lost.

mod certify;
pub(super) mod differences;
pub mod examine;
pub(super) mod lost;
pub mod membership;
pub mod other_drives;
pub(super) mod refill;
pub mod schedule;
pub mod settle;
pub mod watermark;
