//! Tests format compatibility: this build opens drives written by earlier builds and returns the
//! same responses. `images/` has a folder for each format, made by `cargo xtask images`;
//! docs/internals/format.md states the guarantee.
//!
//! `drives.tar.gz` contains the drives and `answers.ndjson` the expected responses. The server was
//! killed with one drive lagging, after a pool was added and a drive replaced.

mod client;
#[expect(dead_code, reason = "nothing is refused here")]
mod process;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use client::{Client, SECRET, USER, hex};
use md5::Md5;
use process::{Running, basalt, free_ports, text};
use serde_json::Value;
use sha2::{Digest, Sha256};

/// The format in which this release leaves a drive. A release with a new format converts older
/// drives while it serves: then this number changes, and so does docs/internals/format.md.
const FORMAT: u16 = 6;
/// Between two looks at the format of the drives, and how many there are: for far longer than it takes.
const LOOKS: (Duration, usize) = (Duration::from_millis(50), 1200);
const DRIVES: [&str; 8] = ["d1", "d2", "d3", "d4", "e1", "e2", "e3", "e4"];
/// Uploads that nobody finishes are given up after a while, which has passed.
const VARIABLES: [(&str, &str); 4] = [
    ("BASALT_ROOT_USER", USER),
    ("BASALT_ROOT_PASSWORD", SECRET),
    ("BASALT_API_STALE_UPLOADS_EXPIRY", "36500d"),
    ("MINIO_KMS_SECRET_KEY", "images:BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="),
];

/// A request that reads, and what was answered. Times are told in whole seconds since.
struct Told {
    path: String,
    query: String,
    with: Vec<(String, String)>,
    status: u64,
    headers: Vec<(String, String)>,
    /// Of the body; a refusal names its request, so there is none.
    sha256: Option<String>,
    /// The body itself, where it is short and can be read.
    body: String,
}

impl Told {
    fn read(line: &str) -> Self {
        let told: Value = serde_json::from_str(line).expect("JSON");
        let text = |value: &Value| value.as_str().expect("a text").to_owned();
        let pairs = |name: &str| {
            let pairs = told[name].as_object().expect("names and values");
            pairs.iter().map(|(name, value)| (name.clone(), text(value))).collect()
        };
        Self {
            path: text(&told["path"]),
            query: text(&told["query"]),
            with: pairs("with"),
            status: told["status"].as_u64().expect("a status"),
            headers: pairs("headers"),
            sha256: told["sha256"].as_str().map(str::to_owned),
            body: told["body"].as_str().unwrap_or_default().to_owned(),
        }
    }
}

/// Unpacked drives and a server for them.
struct Image {
    told: Vec<Told>,
    place: tempfile::TempDir,
    client: Client,
}

/// The folder of each format that was released.
fn images() -> Vec<PathBuf> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/images");
    let images = fs::read_dir(all).expect("there are images");
    images.map(|image| image.expect("a folder").path()).collect()
}

impl Image {
    fn unpack(image: &Path) -> Self {
        let place = tempfile::tempdir().expect("a folder");
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(image.join("drives.tar.gz")).arg("-C").arg(place.path());
        assert!(tar.status().expect("tar is there").success());
        let told = fs::read_to_string(image.join("answers.ndjson")).expect("the answers");
        let told = told.lines().map(Told::read);
        let [port] = free_ports();
        let client = Client { address: format!("127.0.0.1:{port}") };
        Self { told: told.collect(), place, client }
    }

    fn serve(&self) -> Running {
        let log = File::options().append(true).create(true).open(self.place.path().join("log"));
        let arguments = ["--address", &self.client.address, "d{1...4}", "e{1...4}"];
        let log = log.expect("a log");
        let mut running = Running::begin(self.place.path(), &arguments, &VARIABLES, log);
        running.await_serving();
        running
    }

    fn await_format(&self) {
        let has_it = |drive: &&str| {
            let data = File::open(self.place.path().join(drive).join("basalt.data"));
            let mut format = [0; 2];
            data.expect("a drive").read_exact_at(&mut format, 8).expect("a superblock");
            u16::from_le_bytes(format) == FORMAT
        };
        let mut looks = (0..LOOKS.1).map(|_| std::thread::sleep(LOOKS.0));
        assert!(looks.any(|()| DRIVES.iter().all(has_it)), "a drive is not in format {FORMAT}");
    }

    /// Everything is answered as it was, but for these paths and what is below them.
    fn check(&self, when: &str, changed: &[&str]) {
        let is_of = |path: &str, of: &str| {
            path.strip_prefix(of).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let lasting = |told: &&Told| !changed.iter().any(|of| is_of(&told.path, of));
        let differences: Vec<String> =
            self.told.iter().filter(lasting).filter_map(|told| self.difference(told)).collect();
        assert!(
            differences.is_empty(),
            "{when}, {} answers differ from those of the release that wrote the drives:\n{}",
            differences.len(),
            differences.join("\n")
        );
    }

    fn difference(&self, told: &Told) -> Option<String> {
        let target = format!("{}?{}", told.path, told.query);
        let with: Vec<(&str, &str)> =
            told.with.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        let now = self.client.ask("GET", &target, &with, &[]);
        let headers =
            told.headers.iter().filter(|(name, value)| now.headers.get(name) != Some(value));
        let headers: Vec<String> = headers
            .map(|(name, value)| format!("{name}: {value:?}, now {:?}", now.headers.get(name)))
            .collect();
        let is_same = u64::from(now.status) == told.status
            && headers.is_empty()
            && told.sha256.as_ref().is_none_or(|hash| *hash == hex(&Sha256::digest(&now.body)));
        let shown = || match told.body.is_empty() {
            true => format!("{} bytes", now.body.len()),
            false => format!("{}\nwas {}", String::from_utf8_lossy(&now.body), told.body),
        };
        let status = (told.status, now.status);
        (!is_same).then(|| format!("GET {target}: {status:?} {headers:?}, {}", shown()))
    }
}

#[test]
fn drives_of_released_servers_are_read_and_written() {
    for image in images() {
        let image = Image::unpack(&image);
        let running = image.serve();
        image.check("opened", &[]);
        let client = &image.client;

        // An upload that began then ends now.
        let begun = image
            .told
            .iter()
            .find(|told| told.query.starts_with("uploadId=") && told.status == 200);
        let begun = begun.expect("an unfinished upload");
        let (_, part) = begun.body.split_once("<ETag>&quot;").expect("a part");
        let first = &part[..32];
        let target = |query: &str| format!("/uploads/unfinished?{query}{}", begun.query);
        let last = client.ask("PUT", &target("partNumber=2&"), &[], b"the end");
        let last = last.headers["etag"].trim_matches('"');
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
        running.stop();

        let running = image.serve();
        image.check("written and opened again", &["/", "/again", "/suspended", "/uploads"]);
        let whole = client.get("/uploads/unfinished");
        let body = whole.strip_suffix(b"the end").expect("the part that was added");
        assert_eq!(hex(&Md5::digest(body)), first);
        assert_eq!(client.get("/suspended/new"), b"new");
        assert_eq!(client.get("/suspended/kept"), b"newer");
        running.stop();

        for drive in DRIVES {
            let said = basalt(image.place.path(), &["inspect", drive, "--verify"], &[]);
            assert!(said.status.success() && text(&said.stdout).contains(" 0 corrupt"), "{said:?}");
        }
    }
}

#[test]
fn drives_of_released_servers_are_read_with_any_one_missing() {
    for image in images() {
        for missing in DRIVES {
            let image = Image::unpack(&image);
            fs::remove_dir_all(image.place.path().join(missing)).expect("a drive");
            let running = image.serve();
            image.check(&format!("without drive {missing}"), &[]);
            running.stop();
        }
    }
}

#[test]
fn old_drives_get_the_current_notice_and_format_1_logs_its_upgrade() {
    for folder in images() {
        let is_upgrade = folder.ends_with("format-1");
        let image = Image::unpack(&folder);
        let running = image.serve();
        let log = || fs::read_to_string(image.place.path().join("log")).expect("a log");
        let logged_upgrade = || log().contains("all nodes are upgraded");
        let has_notice = |drive: &&str| {
            let files = fs::read_dir(image.place.path().join(drive)).expect("a drive");
            let notices: Vec<String> = files
                .map(|file| file.expect("a file").file_name().to_string_lossy().into_owned())
                .filter(|name| name.starts_with("basalt.data-"))
                .collect();
            notices == ["basalt.data-holds-your-objects.txt"]
        };
        let is_done = |()| DRIVES.iter().all(has_notice) && (!is_upgrade || logged_upgrade());
        let mut looks = (0..LOOKS.1).map(|_| std::thread::sleep(LOOKS.0));
        assert!(looks.any(is_done), "{folder:?}: {}", log());
        running.stop();
        assert_eq!(logged_upgrade(), is_upgrade, "{folder:?}: {}", log());

        // Neither name is reported as an unknown file.
        image.serve().stop();
        assert!(!log().contains("basalt.data-"), "{folder:?}: {}", log());
    }
}
