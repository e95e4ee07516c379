//! What brings a set to rest and keeps it whole: records settled ([`settle`]), drives compared ([`differences`]) and filled
//! ([`refill`]), members changed ([`membership`]), versions looked at on demand ([`examine`]), and what cannot be had again told as lost ([`lost`]).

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
