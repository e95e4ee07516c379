//! Tests each operation over HTTP against the AWS documentation: errors, limits, paging, ranges,
//! copies, checksums and presigned URLs. `docs/clients/s3.md` lists where each operation is tested.

mod checksums;
mod copies;
mod copies_in_place;
mod details;
mod errors;
mod headers;
mod large_puts;
mod leniency;
mod limits;
mod listings;
mod messages;
mod missing_hash;
mod overwrites;
mod pauses;
mod presigned;
mod quotas;
mod races;
mod ranges;
pub(crate) mod unknown_length;

use basalt_fixture::requests::delete_all;
