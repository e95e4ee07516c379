//! Healing of an erasure set: settling records, comparing drives, healing replacement drives,
//! changing membership, inspecting versions on demand, and marking unrecoverable versions as lost.

mod certify;
pub(crate) mod differences;
pub mod examine;
pub(crate) mod lost;
pub mod membership;
pub mod other_drives;
pub(crate) mod refill;
pub mod schedule;
pub mod settle;
pub mod watermark;
