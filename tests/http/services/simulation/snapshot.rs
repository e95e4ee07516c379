//! Reads a key's versions from a deployment through the S3 API.

use basalt_encoding::date;
use basalt_engine::record::{Retention, RetentionMode};
use basalt_fixture::world::Response;
use basalt_s3::xml;

use super::history::{self, Attributes};
use super::world::{Call, World, describe};

/// The metadata that identifies a version's PUT, even if that got no response.
pub(super) const NUMBER: &str = "x-amz-meta-number";
pub(super) const STATUS: &str = "x-amz-replication-status";

#[derive(Default, Debug)]
pub(super) struct Version {
    pub id: String,
    pub is_marker: bool,
    pub modified_ms: u64,
    pub is_on_tier: bool,
    pub status: String,
    pub data: Data,
    pub attributes: Attributes,
}

/// What a GET shows of the properties that never change.
#[derive(Default, PartialEq, Eq, Debug)]
pub(super) struct Data {
    pub number: Option<usize>,
    pub size: usize,
    pub has_right_bytes: bool,
    pub etag: String,
    pub checksums: Vec<String>,
    pub encryption: String,
}

/// One key at one deployment.
pub(super) struct Snapshot {
    pub site: usize,
    /// Newest first.
    pub versions: Vec<Version>,
    /// The version that a request without a version ID returns.
    pub served: Option<String>,
    /// The site's wall clock after the last read.
    pub wall_ms: u64,
}

impl Snapshot {
    pub(super) async fn take(world: &World, site: usize, key: &str) -> Result<Self, String> {
        let mut versions = list(world, site, key).await?;
        for version in versions.iter_mut().filter(|version| !version.is_marker) {
            read_version(world, site, key, version).await?;
        }
        let current = world.send(site, Call::new("HEAD", &format!("/bucket/{key}"), "")).await;
        let served = (current.filter(|response| response.status == 200))
            .map(|response| response.header("x-amz-version-id").to_owned());
        Ok(Self { site, versions, served, wall_ms: world.nodes[site].wall_ms() })
    }

    /// 0 for the newest version.
    pub(super) fn rank(&self, id: &str) -> Option<usize> {
        self.versions.iter().position(|version| version.id == id)
    }

    pub(super) fn get(&self, id: &str) -> Option<&Version> {
        self.rank(id).map(|rank| &self.versions[rank])
    }
}

/// A key's versions, with only the fields that a listing shows.
pub(super) async fn list(world: &World, site: usize, key: &str) -> Result<Vec<Version>, String> {
    let listing = read(world, site, Call::get(&format!("/bucket?versions&prefix={key}"))).await?;
    let listing = xml::parse(&listing.body, "ListVersionsResult").expect("a listing");
    let version = |entry: &xml::Element| {
        Some(Version {
            id: entry.child_text("VersionId")?.to_owned(),
            is_marker: entry.child_text("ETag").is_none(),
            modified_ms: entry
                .child_text("LastModified")
                .and_then(date::parse_iso)
                .expect("a time"),
            is_on_tier: entry.child_text("StorageClass") == Some("COLD"),
            ..Version::default()
        })
    };
    Ok(listing.children.iter().filter_map(version).collect())
}

async fn read_version(
    world: &World,
    site: usize,
    key: &str,
    version: &mut Version,
) -> Result<(), String> {
    let target = format!("/bucket/{key}?versionId={}", version.id);
    let object =
        read(world, site, Call::get(&target).with("x-amz-checksum-mode", "ENABLED")).await?;
    let (number, size) = (object.header(NUMBER).parse().ok(), object.body.len());
    let mut checksums: Vec<_> = (object.headers.keys().map(|name| name.as_str()))
        .filter_map(|name| Some((name.strip_prefix("x-amz-checksum-")?, object.header(name))))
        .map(|(name, value)| format!("{name} {value}"))
        .collect();
    checksums.sort();
    version.status = object.header(STATUS).to_owned();
    version.data = Data {
        number,
        size,
        has_right_bytes: number.is_some_and(|number| object.body == history::body(number, size)),
        etag: object.header("etag").trim_matches('"').to_owned(),
        checksums,
        encryption: object.header("x-amz-server-side-encryption").to_owned(),
    };
    let mode = match object.header("x-amz-object-lock-mode") {
        "COMPLIANCE" => RetentionMode::Compliance,
        _ => RetentionMode::Governance,
    };
    let until_ms = date::parse_iso(object.header("x-amz-object-lock-retain-until-date"));
    version.attributes.retention = until_ms.map(|until_ms| Retention { mode, until_ms });
    version.attributes.is_held = object.header("x-amz-object-lock-legal-hold") == "ON";
    if !object.header("x-amz-tagging-count").is_empty() {
        let tags = read(world, site, Call::get(&format!("{target}&tagging"))).await?;
        version.attributes.tag = Some(tags.elements("Value").join(","));
    }
    Ok(())
}

async fn read(world: &World, site: usize, call: Call) -> Result<Response, String> {
    let target = format!("{}?{}", call.head.path, call.head.query);
    match world.send(site, call).await {
        Some(response) if response.status == 200 => Ok(response),
        other => Err(format!("GET {target} at site {site}: {}", describe(other.as_ref()))),
    }
}
