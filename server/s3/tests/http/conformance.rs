//! Tests each operation over HTTP against the AWS documentation: errors, limits, paging, ranges,
//! copies, checksums and presigned URLs. `docs/clients/s3.md` lists where each operation is tested.

mod checksums;
mod copies;
mod details;
mod errors;
mod headers;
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
mod space;
pub(crate) mod unknown_length;

use basalt_fixture::requests::content_md5;
use basalt_fixture::world::{Response, World};

/// Deletes these keys in one request.
fn delete_all(world: &World, keys: impl IntoIterator<Item = String>) -> Response {
    let objects: String =
        keys.into_iter().map(|key| format!("<Object><Key>{key}</Key></Object>")).collect();
    let document = format!("<Delete>{objects}</Delete>");
    let md5 = content_md5(document.as_bytes());
    world.ask("POST", "/bucket?delete", &[("content-md5", &md5)], document.as_bytes())
}
