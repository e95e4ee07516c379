//! Tests format compatibility: this build opens drives written by earlier builds and returns the
//! same responses. `images/` has a folder for each format, made by `cargo xtask images`;
//! docs/internals/format.md states the guarantee.
//!
//! `drives.tar.gz` contains the drives and `answers.ndjson` the expected responses. The server was
//! killed with one drive lagging, after a pool was added and a drive replaced.
#![expect(clippy::disallowed_methods, reason = "the tests delete their own files")]

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use basalt_harness::{Cluster, server_program, text};
use basalt_s3_client::sha256_hex;
use md5::{Digest, Md5};
use serde_json::Value;

/// The format in which this release leaves a drive. A release with a new format converts older
/// drives while it serves: then this number changes, and so does docs/internals/format.md.
const FORMAT: u16 = 9;
const DRIVES: [&str; 8] = ["d1", "d2", "d3", "d4", "e1", "e2", "e3", "e4"];
/// The images' unfinished uploads are older than the default expiry, so it is extended.
const VARIABLES: [(&str, &str); 2] = [
    ("BASALT_API_STALE_UPLOADS_EXPIRY", "36500d"),
    ("MINIO_KMS_SECRET_KEY", "images:BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="),
];

/// A read request and its recorded response.
struct RecordedResponse {
    path: String,
    query: String,
    with: Vec<(String, String)>,
    status: u64,
    headers: Vec<(String, String)>,
    /// The hash of the body. Error responses have none, because they contain a request id.
    sha256: Option<String>,
    /// The body itself, if it is short and readable.
    body: String,
}

impl RecordedResponse {
    fn read(line: &str) -> Self {
        let recorded: Value = serde_json::from_str(line).expect("JSON");
        let text = |value: &Value| value.as_str().expect("a text").to_owned();
        let pairs = |name: &str| {
            let pairs = recorded[name].as_object().expect("names and values");
            pairs.iter().map(|(name, value)| (name.clone(), text(value))).collect()
        };
        Self {
            path: text(&recorded["path"]),
            query: text(&recorded["query"]),
            with: pairs("with"),
            status: recorded["status"].as_u64().expect("a status"),
            headers: pairs("headers"),
            sha256: recorded["sha256"].as_str().map(str::to_owned),
            body: recorded["body"].as_str().unwrap_or_default().to_owned(),
        }
    }
}

/// Unpacked drives and a server for them.
struct Image {
    responses: Vec<RecordedResponse>,
    cluster: Cluster,
}

/// The folder of each format that was released.
fn images() -> Vec<PathBuf> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/images");
    let images = fs::read_dir(all).expect("there are images");
    images.map(|image| image.expect("a folder").path()).collect()
}

impl Image {
    fn unpack(image: &Path) -> Self {
        let mut cluster = Cluster::new(server_program!(), 1)
            .with(&VARIABLES)
            .polling(Duration::from_millis(50), 1200);
        cluster.drives = vec!["d{1...4}".into(), "e{1...4}".into()];
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(image.join("drives.tar.gz")).arg("-C").arg(cluster.path(""));
        assert!(tar.status().expect("tar is there").success());
        let recorded = fs::read_to_string(image.join("answers.ndjson")).expect("the answers");
        Self { responses: recorded.lines().map(RecordedResponse::read).collect(), cluster }
    }

    fn await_format(&self) {
        let has_it = |drive: &&str| {
            let data = File::open(self.cluster.path(drive).join("basalt.data"));
            let mut format = [0; 2];
            data.expect("a drive").read_exact_at(&mut format, 8).expect("a superblock");
            u16::from_le_bytes(format) == FORMAT
        };
        self.cluster.wait_until("the current format", || DRIVES.iter().all(has_it));
    }

    /// Checks that all responses match the recorded ones, except for the `changed` paths and those below them.
    fn check(&self, when: &str, changed: &[&str]) {
        let is_of = |path: &str, of: &str| {
            path.strip_prefix(of).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let lasting =
            |recorded: &&RecordedResponse| !changed.iter().any(|of| is_of(&recorded.path, of));
        let differences: Vec<String> = self
            .responses
            .iter()
            .filter(lasting)
            .filter_map(|recorded| self.difference(recorded))
            .collect();
        assert!(
            differences.is_empty(),
            "{when}, {} answers differ from those of the release that wrote the drives:\n{}",
            differences.len(),
            differences.join("\n")
        );
    }

    fn difference(&self, recorded: &RecordedResponse) -> Option<String> {
        let target = format!("{}?{}", recorded.path, recorded.query);
        let with: Vec<(&str, &str)> =
            recorded.with.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let now = self.cluster.client(0).ask("GET", &target, &with, &[]);
        let headers = recorded
            .headers
            .iter()
            .filter(|(name, value)| now.header(name) != Some(value.as_str()));
        let headers: Vec<String> = headers
            .map(|(name, value)| format!("{name}: {value:?}, now {:?}", now.header(name)))
            .collect();
        // The images were made before a namespace reported its default location.
        let mut bodies = vec![now.body.to_vec()];
        if recorded.path == "/_iceberg/v1/lake/namespaces/a" {
            bodies.push(text(&now.body).replacen(r#""location":"s3://lake/a","#, "", 1).into());
        }
        let has_hash = |hash: &String| bodies.iter().any(|body| *hash == sha256_hex(body));
        let is_same = u64::from(now.status) == recorded.status
            && headers.is_empty()
            && recorded.sha256.as_ref().is_none_or(has_hash);
        let shown = || match recorded.body.is_empty() {
            true => format!("{} bytes", now.body.len()),
            false => format!("{}\nwas {}", String::from_utf8_lossy(&now.body), recorded.body),
        };
        let status = (recorded.status, now.status);
        (!is_same).then(|| format!("GET {target}: {status:?} {headers:?}, {}", shown()))
    }
}

#[test]
fn drives_of_released_servers_are_read_and_written() {
    for image in images() {
        let mut image = Image::unpack(&image);
        image.cluster.start(&[]);
        image.check("opened", &[]);
        let client = image.cluster.client(0);

        // Completes a multipart upload that was begun when the image was made.
        let begun = image
            .responses
            .iter()
            .find(|recorded| recorded.query.starts_with("uploadId=") && recorded.status == 200);
        let begun = begun.expect("an unfinished upload");
        let (_, part) = begun.body.split_once("<ETag>&quot;").expect("a part");
        let first = &part[..32];
        let target = |query: &str| format!("/uploads/unfinished?{query}{}", begun.query);
        let last = client.ask("PUT", &target("partNumber=2&"), &[], b"the end");
        let last = last.etag.trim_matches('"');
        let part = |number, etag| {
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
        };
        let parts = part(1, first) + &part(2, last);
        let list = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        client.call("POST", &target(""), list.as_bytes());
        client.put("/suspended/new", b"new");
        client.put("/suspended/kept", b"newer");
        client.call("DELETE", "/suspended/marked", &[]);
        client.call("DELETE", "/again/present", &[]);
        client.call("DELETE", "/again", &[]);
        image.await_format();
        image.cluster.stop(0);

        image.cluster.start(&[]);
        image.check("written and opened again", &["/", "/again", "/suspended", "/uploads"]);
        let whole = client.get("/uploads/unfinished");
        let body = whole.strip_suffix(b"the end").expect("the part that was added");
        assert_eq!(format!("{:032x}", u128::from_be_bytes(Md5::digest(body).into())), first);
        assert_eq!(client.get("/suspended/new"), b"new");
        assert_eq!(client.get("/suspended/kept"), b"newer");
        image.cluster.stop(0);

        for drive in DRIVES {
            let said = image.cluster.run(&["inspect", drive, "--verify"], &[]);
            assert!(said.status.success() && text(&said.stdout).contains(" 0 corrupt"), "{said:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn drives_of_released_servers_are_read_with_any_one_missing() {
    for image in images() {
        for missing in DRIVES {
            let mut image = Image::unpack(&image);
            fs::remove_dir_all(image.cluster.path(missing)).expect("a drive");
            image.cluster.start(&[]);
            image.check(&format!("without drive {missing}"), &[]);
            image.cluster.stop(0);
        }
    }
}

#[test]
fn old_drives_get_the_current_notice_and_format_1_logs_its_upgrade() {
    for folder in images() {
        let is_upgrade = folder.ends_with("format-1");
        let mut image = Image::unpack(&folder);
        image.cluster.start(&[]);
        let logged_upgrade = |log: &str| log.contains("all nodes are upgraded");
        let has_notice = |drive: &&str| {
            let files = fs::read_dir(image.cluster.path(drive)).expect("a drive");
            let notices: Vec<String> = files
                .map(|file| file.expect("a file").file_name().to_string_lossy().into_owned())
                .filter(|name| name.starts_with("basalt.data-"))
                .collect();
            notices == ["basalt.data-holds-your-objects.txt"]
        };
        image.cluster.wait_until("the notices and the upgrade", || {
            DRIVES.iter().all(has_notice) && (!is_upgrade || logged_upgrade(&image.cluster.logs()))
        });
        assert_eq!(logged_upgrade(&image.cluster.stop(0)), is_upgrade, "{folder:?}");

        // Neither name is reported as an unknown file.
        image.cluster.start(&[]);
        image.cluster.stop(0);
        assert!(!image.cluster.logs().contains("basalt.data-"), "{folder:?}");
    }
}

#[test]
#[ignore = "slow"]
fn drives_of_released_servers_are_rescued() {
    for path in images() {
        let mut image = Image::unpack(&path);
        image.cluster.drives = DRIVES.iter().rev().map(|drive| drive.to_string()).collect();
        image.cluster.begin(0, &["--rescue"]);
        image.cluster.await_line(0, &["the report is complete", "nothing is lost"]);
        let not_served = ["/_iceberg", "/minio/admin/v3/get-bucket-training"];
        image.check(&format!("rescuing {}", path.display()), &not_served);
    }
}
