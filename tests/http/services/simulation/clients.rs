//! The workload. A client lists a key at its deployment, then writes the key or changes one of the
//! listed versions. It records each operation in the history and never retries.

use basalt_encoding::date;
use basalt_engine::record::{Retention, RetentionMode};
use basalt_engine::seam::Clock;
use basalt_fixture::node::PART_BYTES_MIN;
use basalt_fixture::world::{Response, crc32};
use basalt_s3::protocol::lock::{hold_document, mode_name, retention_document};
use basalt_s3::protocol::tagging;

use super::history::{self, Action, Attributes, Content, Operation, Outcome};
use super::options::Topology;
use super::snapshot::{self, NUMBER};
use super::world::{Call, DAY_MS, World};

pub(super) const OPERATIONS_PER_ROUND: u32 = 6;
const BYPASS: &str = "x-amz-bypass-governance-retention";
const RESTORE: &str = "<RestoreRequest><Days>1</Days></RestoreRequest>";
const LARGE_BYTES: usize = PART_BYTES_MIN + 100;

pub(super) struct Client<'a> {
    pub world: &'a World,
    pub site: usize,
}

impl Client<'_> {
    pub(super) async fn run_round(self) {
        let world = self.world;
        for _ in 0..OPERATIONS_PER_ROUND {
            world.pause_up_to(world.options.think_time).await;
            let key = world.pick(world.options.keys);
            if let Ok(listed) = snapshot::list(world, self.site, key).await {
                if let Some(version) = listed.iter().find(|one| one.is_on_tier && world.one_in(6)) {
                    // A restore must change nothing that the checks compare.
                    let target = format!("/bucket/{key}?restore&versionId={}", version.id);
                    world.send(self.site, Call::new("POST", &target, RESTORE)).await;
                }
                self.operate(key, listed.into_iter().map(|version| version.id).collect()).await;
            }
        }
    }

    async fn operate(&self, key: &'static str, seen: Vec<String>) {
        let (world, site) = (self.world, self.site);
        let number = world.history.borrow().operations.len();
        // A change to a replica is not sent back until the rule of that direction exists.
        let is_linking =
            world.options.topology == Topology::TwoWay && world.members.borrow().is_empty();
        let (version, action) = if seen.is_empty() || is_linking || world.one_in(3) {
            (String::new(), self.draw_write(number))
        } else {
            // Sites agree more often on the oldest version, so changes to it conflict more often.
            let index = world.pick(&[0, seen.len() - 1, world.below(seen.len())]);
            (seen[index].clone(), self.draw_change(number))
        };
        let epoch = world.history.borrow().epoch;
        world.history.borrow_mut().operations.push(Operation {
            number,
            site,
            key,
            version: version.clone(),
            action: action.clone(),
            seen,
            epoch,
            began: world.runtime.now(),
            wall_ms: world.nodes[site].wall_ms(),
            outcome: Outcome::Unknown,
        });
        let Some(response) = self.perform(number, key, &version, action).await else { return };
        let operation = &mut world.history.borrow_mut().operations[number];
        operation.outcome = match response.status {
            200..300 => Outcome::Acknowledged(world.runtime.now()),
            status @ 400..500 => Outcome::Rejected(status),
            _ => Outcome::Unknown,
        };
        if operation.creates_version() && operation.is_acknowledged() {
            operation.version = response.header("x-amz-version-id").to_owned();
        }
    }

    fn draw_write(&self, number: usize) -> Action {
        let (world, options) = (self.world, &self.world.options);
        if world.one_in(5) {
            return Action::PutMarker;
        }
        let size = if world.one_in(30) { LARGE_BYTES } else { world.pick(&[0, 20, 300, 300]) };
        let encryption = world.pick(&["", "AES256", "aws:kms"]);
        let content = Content {
            size,
            is_multipart: size > 0 && world.one_in(if size == LARGE_BYTES { 2 } else { 8 }),
            has_crc32: world.one_in(3),
            encryption: if options.has_encryption { encryption } else { "" },
        };
        let overrides_default = options.has_default_retention && self.site == 1;
        let is_retained = overrides_default || (options.has_lock && world.one_in(4));
        let attributes = Attributes {
            tag: world.one_in(3).then(|| number.to_string()),
            retention: is_retained.then(|| self.draw_retention()),
            is_held: options.has_lock && world.one_in(8),
        };
        Action::Put(content, attributes)
    }

    fn draw_change(&self, number: usize) -> Action {
        let (world, has_lock) = (self.world, self.world.options.has_lock);
        match world.below(if has_lock { 9 } else { 4 }) {
            0 | 4 => Action::Delete { bypasses_governance: has_lock && world.one_in(2) },
            1..=3 => Action::Tag((!world.one_in(5)).then(|| number.to_string())),
            5 | 6 => Action::Retain((!world.one_in(5)).then(|| self.draw_retention())),
            _ => Action::Hold(world.one_in(2)),
        }
    }

    /// It ends in the evening. Runs stay in the morning, so all clocks agree on whether it is over.
    fn draw_retention(&self) -> Retention {
        use RetentionMode::{Compliance, Governance};
        let world = self.world;
        let day = world.nodes[self.site].wall_ms() / DAY_MS + world.pick(&[1, 2, 4, 30]);
        let until_ms = day * DAY_MS - 1000 * (1 + world.below(3600) as u64);
        Retention { mode: world.pick(&[Governance, Governance, Compliance]), until_ms }
    }

    async fn perform(
        &self,
        number: usize,
        key: &str,
        id: &str,
        action: Action,
    ) -> Option<Response> {
        let path = format!("/bucket/{key}");
        let of_version = |subresource| format!("{path}?{subresource}versionId={id}");
        let call = match action {
            Action::Put(content, attributes) => {
                return self.put(number, &path, content, &attributes).await;
            }
            Action::PutMarker => Call::new("DELETE", &path, ""),
            Action::Delete { bypasses_governance: false } => {
                Call::new("DELETE", &of_version(""), "")
            }
            Action::Delete { .. } => Call::new("DELETE", &of_version(""), "").with(BYPASS, "true"),
            Action::Tag(None) => Call::new("DELETE", &of_version("tagging&"), ""),
            Action::Tag(Some(value)) => {
                let tags = [("tag".to_owned(), value)].into_iter().collect();
                Call::new("PUT", &of_version("tagging&"), tagging::document(&tags))
            }
            Action::Retain(retention) => {
                let document = retention.map_or("<Retention/>".to_owned(), retention_document);
                Call::new("PUT", &of_version("retention&"), document).with(BYPASS, "true")
            }
            Action::Hold(is_held) => {
                Call::new("PUT", &of_version("legal-hold&"), hold_document(is_held))
            }
        };
        self.world.send(self.site, call).await
    }

    async fn put(
        &self,
        number: usize,
        path: &str,
        content: Content,
        attributes: &Attributes,
    ) -> Option<Response> {
        let body = history::body(number, content.size);
        let send = |call| self.world.send(self.site, call);
        let put = |target: &str, bytes: &[u8]| match content.has_crc32 {
            true => Call::new("PUT", target, bytes).with("x-amz-checksum-crc32", &crc32(bytes)),
            false => Call::new("PUT", target, bytes),
        };
        if !content.is_multipart {
            return send(with_headers(put(path, &body), number, content, attributes)).await;
        }
        let mut create = Call::new("POST", &format!("{path}?uploads"), "");
        if content.has_crc32 {
            create = create.with("x-amz-checksum-algorithm", "CRC32");
        }
        let created = send(with_headers(create, number, content, attributes)).await?;
        if created.status != 200 {
            return Some(created);
        }
        let upload = format!("{path}?uploadId={}", created.element("UploadId"));
        let mut parts = String::new();
        for (part, bytes) in (1..).zip(body.chunks(PART_BYTES_MIN)) {
            let response = send(put(&format!("{upload}&partNumber={part}"), bytes)).await?;
            if response.status != 200 {
                return Some(response);
            }
            let etag = response.header("etag");
            parts += &format!("<Part><PartNumber>{part}</PartNumber><ETag>{etag}</ETag>");
            if content.has_crc32 {
                parts += &format!("<ChecksumCRC32>{}</ChecksumCRC32>", crc32(bytes));
            }
            parts += "</Part>";
        }
        let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        send(Call::new("POST", &upload, document)).await
    }
}

fn with_headers(mut call: Call, number: usize, content: Content, attributes: &Attributes) -> Call {
    if !content.encryption.is_empty() {
        call = call.with("x-amz-server-side-encryption", content.encryption);
    }
    if let Some(tag) = &attributes.tag {
        call = call.with("x-amz-tagging", &format!("tag={tag}"));
    }
    if let Some(Retention { mode, until_ms }) = attributes.retention {
        call = call
            .with("x-amz-object-lock-mode", mode_name(mode))
            .with("x-amz-object-lock-retain-until-date", &date::iso(until_ms));
    }
    if attributes.is_held {
        call = call.with("x-amz-object-lock-legal-hold", "ON");
    }
    call.with(NUMBER, &number.to_string())
}
