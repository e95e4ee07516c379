//! Sends requests to one S3 store: keeps connections, learns each bucket's region, turns error
//! responses into errors, and retries.

pub(crate) mod admin;
pub(crate) mod call;
pub(crate) mod xml;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use basalt_s3_client::{Access, Answer, Client, Credentials, Trust, Unanswered};
use basalt_transport::certificates::TrustRoots;
use http::{StatusCode, Uri};
use serde_json::Value;

use crate::aliases::Alias;
use crate::error::{Error, Kind, Result};
use crate::output::{Field, note};
use call::{Api, Call};

pub(crate) const DEFAULT_REGION: &str = "us-east-1";
const AWS_SUFFIX: &str = ".amazonaws.com";
/// The pauses between attempts double up to this, and add up to about half a minute.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(8);
const ATTEMPTS: u32 = 11;
/// A store that has never responded is probably not running, and scripts wait in their own loops.
const ATTEMPTS_AT_FIRST_CONTACT: u32 = 3;
/// An admin command says why it waits after this many attempts, which take about a second.
const ATTEMPTS_IN_SILENCE: u32 = 5;
const ERROR_BYTES_MAX: usize = 64 << 10;

/// Takes the pieces of a successful response's body.
pub(crate) type Sink<'a> = dyn FnMut(&Answer, &[u8]) -> Result<()> + 'a;

pub(crate) struct Remote {
    pub(crate) alias: String,
    host: String,
    port: Option<u16>,
    is_virtual_hosted: bool,
    access: Access,
    is_logged: bool,
    /// The buckets that are not in the region of `access`.
    regions: Mutex<BTreeMap<String, String>>,
    idle: Mutex<BTreeMap<Route, Vec<Client>>>,
    has_responded: AtomicBool,
    /// Whether the store verifies CRC-64/NVME checksums, once an upload has shown it.
    pub(crate) verifies_crc: OnceLock<bool>,
    /// A multipart upload has shown that the store does not confirm that checksum for parts.
    pub(crate) lacks_part_crc: AtomicBool,
    /// A response has shown that the store keeps keys in a tree, where `a` and `a/b` exclude each other.
    pub(crate) has_directories: AtomicBool,
    /// The cached bucket settings, by bucket and subresource.
    pub(crate) settings: Mutex<BTreeMap<(String, &'static str), Setting>>,
}

/// `None` if the bucket has none, and an error if that is unknown.
pub(crate) type Setting = Result<Option<Value>>;

/// What a connection is bound to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    host: String,
    region: String,
    is_bucket_in_host: bool,
    timeout: Duration,
}

impl Remote {
    /// `certificates` has further CAs. Without it, the server's certificate is not verified.
    pub(crate) fn new(
        name: &str,
        alias: &Alias,
        certificates: Option<&PathBuf>,
        is_logged: bool,
    ) -> Result<Self> {
        let (is_secure, host, port) = parse_url(&alias.url).ok_or_else(|| {
            let remedy = "write it as https://HOST:PORT, without a path or credentials";
            Error::usage(format!("the URL of the alias `{name}` is invalid"), remedy)
        })?;
        let credentials =
            Credentials { access: alias.access_key.clone(), secret: alias.secret_key.clone() };
        if [&alias.access_key, &alias.session_token].iter().any(|it| it.contains(char::is_control))
        {
            let cause = format!("the access key of the alias `{name}` has a control character");
            return Err(Error::usage(cause, "remove the line break"));
        }
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let region = aws_region(&host).or_else(|| variable("MC_REGION"));
        let access = Access {
            credentials,
            session_token: Some(alias.session_token.clone()).filter(|token| !token.is_empty()),
            region: Some(region.unwrap_or_else(|| DEFAULT_REGION.to_owned())),
            trust: is_secure.then(|| trust(certificates)).transpose()?,
        };
        Ok(Self {
            alias: name.to_owned(),
            is_virtual_hosted: matches!(alias.path.as_str(), "off" | "dns"),
            host,
            port,
            access,
            is_logged,
            regions: Mutex::default(),
            idle: Mutex::default(),
            has_responded: false.into(),
            verifies_crc: OnceLock::new(),
            lacks_part_crc: false.into(),
            has_directories: false.into(),
            settings: Mutex::default(),
        })
    }

    pub(crate) fn url(&self) -> String {
        self.origin(&self.host)
    }

    /// Whether a request to `other` can copy objects of this store.
    pub(crate) fn is_same_account(&self, other: &Self) -> bool {
        self.url() == other.url()
            && self.access.credentials.access == other.access.credentials.access
    }

    pub(crate) fn region(&self, bucket: &str) -> String {
        let learned = self.regions.lock().expect("not poisoned").get(bucket).cloned();
        learned.or_else(|| self.access.region.clone()).unwrap_or_default()
    }

    /// Returns whether the region has changed.
    pub(crate) fn set_region(&self, bucket: &str, region: &str) -> bool {
        // The region may become part of the host name.
        let is_valid = region.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
        let is_new = is_valid && !region.is_empty() && region != self.region(bucket);
        if is_new {
            self.regions.lock().expect("not poisoned").insert(bucket.to_owned(), region.to_owned());
        }
        is_new
    }

    /// Asks for the region of `bucket`. A refusal may name it too.
    pub(crate) fn learn_region(&self, bucket: &str) -> Result<()> {
        match self.document(&Call::new("GET", bucket, "").query("location", "")) {
            Ok(region) => drop(self.set_region(bucket, region.text())),
            Err(error) if error.status() == Some(403) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Sends a request until it succeeds or fails permanently, and keeps the response's body.
    pub(crate) fn send(&self, call: &Call<'_>) -> Result<Answer> {
        self.retrying(call.api, || self.send_once(call))
    }

    pub(crate) fn send_once(&self, call: &Call<'_>) -> Result<Answer> {
        let mut body = Vec::new();
        let answer = self.stream_once(call, &mut |_, piece| {
            body.extend_from_slice(piece);
            Ok(())
        })?;
        Ok(Answer { body, ..answer })
    }

    /// As [`Self::send`], for an XML response. A long operation reports its error with status 200.
    pub(crate) fn document(&self, call: &Call<'_>) -> Result<Value> {
        self.retrying(call.api, || {
            let answer = self.send_once(call)?;
            match xml::parse(&answer.body)? {
                (root, _) if root == "Error" => Err(error_of(answer.status, &answer.body).0),
                (_, document) => Ok(document),
            }
        })
    }

    pub(crate) fn retrying<T>(
        &self,
        api: Api,
        mut attempt: impl FnMut() -> Result<T>,
    ) -> Result<T> {
        let mut attempts = 1;
        loop {
            let has_responded = || self.has_responded.load(Ordering::Relaxed);
            match attempt() {
                Err(error)
                    if api.may_repeat(&error)
                        && attempts < ATTEMPTS
                        && (attempts < ATTEMPTS_AT_FIRST_CONTACT || has_responded()) =>
                {
                    if api == Api::Admin && attempts == ATTEMPTS_IN_SILENCE {
                        note(&format!(
                            "warning: {}\nRetrying for up to half a minute",
                            error.cause
                        ));
                    }
                }
                result => return result,
            }
            let pause = (PAUSE_FIRST * (1 << (attempts - 1))).min(PAUSE_MAX);
            std::thread::sleep(pause.mul_f64(0.5 + fastrand::f64() / 2.0));
            attempts += 1;
        }
    }

    /// Repeats the request only if the store names another region for the bucket.
    pub(crate) fn stream_once(&self, call: &Call<'_>, sink: &mut Sink<'_>) -> Result<Answer> {
        let mut may_redirect = call.api == Api::S3;
        loop {
            let route = self.route(call);
            let answer = self.exchange(call, &route, sink)?;
            if (200..300).contains(&answer.status) {
                return Ok(answer);
            }
            let (error, region) = error_of(answer.status, &answer.body);
            self.set_region(&call.bucket, answer.header("x-amz-bucket-region").unwrap_or(&region));
            if may_redirect && call.method == "HEAD" && matches!(answer.status, 301 | 400) {
                // The response has no body that could name the region.
                self.learn_region(&call.bucket)?;
            }
            // Another thread may have learned the region first.
            if !std::mem::take(&mut may_redirect) || self.region(&call.bucket) == route.region {
                return Err(error);
            }
        }
    }

    /// An error response keeps its body.
    fn exchange(&self, call: &Call<'_>, route: &Route, sink: &mut Sink<'_>) -> Result<Answer> {
        let idle = self.idle.lock().expect("not poisoned").get_mut(route).and_then(Vec::pop);
        let mut client = idle.unwrap_or_else(|| self.client(route));
        let (mut body, mut failure) = (Vec::new(), None);
        let outcome = call.send(&mut client, route.is_bucket_in_host, &mut |answer, piece| {
            self.has_responded.store(true, Ordering::Relaxed);
            if !(200..300).contains(&answer.status) {
                body.extend(piece.iter().take(ERROR_BYTES_MAX.saturating_sub(body.len())));
                return Ok(());
            }
            failure = sink(answer, piece).err();
            if failure.is_some() { Err(ErrorKind::Other.into()) } else { Ok(()) }
        });
        if self.is_logged {
            let status = outcome.as_ref().map_or(0, |answer| answer.status);
            note(&format!("{} {}{call}: {status}", call.method, self.url()));
        }
        let answer = outcome.map_err(|lost| failure.unwrap_or_else(|| self.unanswered(lost)))?;
        self.has_responded.store(true, Ordering::Relaxed);
        if answer.header("server").is_some_and(|it| it.starts_with("SeaweedFS")) {
            self.has_directories.store(true, Ordering::Relaxed);
        }
        self.idle.lock().expect("not poisoned").entry(route.clone()).or_default().push(client);
        Ok(Answer { body, ..answer })
    }

    /// The status and the error code that a request without a signature gets.
    pub(crate) fn ask_anonymously(&self, call: &Call<'_>) -> Result<(u16, String)> {
        let (route, mut body) = (self.route(call), Vec::new());
        let mut client = self.client(&route).anonymous();
        let outcome = call.send(&mut client, route.is_bucket_in_host, &mut |_, piece| {
            body.extend(piece.iter().take(ERROR_BYTES_MAX.saturating_sub(body.len())));
            Ok(())
        });
        let status = outcome.map_err(|lost| self.unanswered(lost))?.status;
        Ok((status, error_of(status, &body).0.code().to_owned()))
    }

    /// Whether the server names itself Basalt. A proxy may hide that.
    pub(crate) fn is_basalt(&self) -> bool {
        let mut client = self.client(&self.route(&admin::call("GET", "info")));
        let answer = client.probe("/minio/health/live");
        answer.is_ok_and(|answer| answer.header("server") == Some("Basalt"))
    }

    /// A client for the bucket of `call`, whether the host names that bucket, and the URL of the host.
    pub(crate) fn signer(&self, call: &Call<'_>) -> (Client, bool, String) {
        let route = self.route(call);
        (self.client(&route), route.is_bucket_in_host, self.origin(&route.host))
    }

    fn route(&self, call: &Call<'_>) -> Route {
        let (mut host, is_s3) = (self.host.clone(), call.api == Api::S3);
        let region = if is_s3 { self.region(&call.bucket) } else { String::new() };
        if is_s3 && Some(&region) != self.access.region.as_ref() && host.ends_with(AWS_SUFFIX) {
            host = format!("s3.{region}{AWS_SUFFIX}");
        }
        let is_label = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-';
        let is_bucket_in_host = is_s3
            && self.is_virtual_hosted
            && !call.bucket.is_empty()
            && call.bucket.chars().all(is_label);
        if is_bucket_in_host {
            host = format!("{}.{host}", call.bucket);
        }
        Route { host, region, is_bucket_in_host, timeout: call.timeout }
    }

    fn client(&self, route: &Route) -> Client {
        let port = self.port.unwrap_or(if self.access.trust.is_some() { 443 } else { 80 });
        let access = Access { region: Some(route.region.clone()), ..self.access.clone() };
        let client = Client::with_access(&format!("{}:{port}", route.host), &access, route.timeout);
        let client = client.for_host(self.authority(&route.host));
        if access.credentials.access.is_empty() { client.anonymous() } else { client }
    }

    fn authority(&self, host: &str) -> String {
        self.port.map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
    }

    fn origin(&self, host: &str) -> String {
        let scheme = if self.access.trust.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.authority(host))
    }

    fn unanswered(&self, lost: Unanswered) -> Error {
        let was_sent = matches!(lost, Unanswered::Unknown(_));
        let (error, url) = (io::Error::from(lost), self.url());
        let remedy =
            "check the alias's URL and that the server is running, then run the command again";
        let cause = match error.kind() {
            ErrorKind::InvalidData => {
                let remedy = "check whether the server uses http or https. For a private CA, copy its \
                              certificate into ~/.mc/certs/CAs/, or add --insecure";
                return Error::new(format!("{url}: {error}"), remedy);
            }
            ErrorKind::WouldBlock => format!("no response from {url}: timed out"),
            _ => format!("no response from {url}: {error}"),
        };
        Error { kind: Kind::Unreachable { was_sent }, ..Error::new(cause, remedy) }
    }
}

/// The error in an S3 or admin response, and the region that it names.
fn error_of(status: u16, body: &[u8]) -> (Error, String) {
    let json = || serde_json::from_slice(body).unwrap_or_default();
    let document: Value = xml::parse(body).map_or_else(|_| json(), |(_, document)| document);
    let member = |name| document.get(name).map_or("", Field::text).to_owned();
    let reason = StatusCode::from_u16(status).ok().and_then(|it| it.canonical_reason());
    // Basalt keeps S3's fixed message, and gives the specific cause beside it.
    let texts = [member("Message"), member("Reason")].into_iter().filter(|it| !it.is_empty());
    let message = texts.reduce(|message, reason| match message.contains(&reason) {
        true => message,
        false => format!("{message} ({reason})"),
    });
    let message = message.unwrap_or_else(|| format!("status {status} {}", reason.unwrap_or("")));
    (Error::response(status, member("Code"), message), member("Region"))
}

/// Whether the scheme is `https`, the host, and the port unless it is the scheme's default.
fn parse_url(url: &str) -> Option<(bool, String, Option<u16>)> {
    let url: Uri = url.parse().ok()?;
    let (is_secure, default_port) = match url.scheme_str()? {
        "https" => (true, 443),
        "http" => (false, 80),
        _ => return None,
    };
    // `Uri` accepts credentials and an invalid port.
    let host = url.host().filter(|host| !host.is_empty())?;
    let plain = url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"));
    let is_plain = *url.authority()? == plain && url.path() == "/" && url.query().is_none();
    let port = url.port_u16().filter(|port| *port != default_port);
    is_plain.then(|| (is_secure, host.to_ascii_lowercase(), port))
}

fn aws_region(host: &str) -> Option<String> {
    Some(host.strip_suffix(AWS_SUFFIX)?.rsplit_once('.')?.1.to_owned())
}

fn trust(certificates: Option<&PathBuf>) -> Result<Trust> {
    let roots = certificates.map(|directory| TrustRoots::of(directory)).unwrap_or_default();
    let config = roots.client_config(certificates.is_none()).map_err(|error| {
        let cause = format!("{} cannot be used: {}", error.file.display(), error.cause);
        Error::new(cause, "put only CA certificates in PEM format into certs/CAs/")
    })?;
    Ok(Trust(config.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_a_scheme_a_host_and_at_most_a_port() {
        assert_eq!(parse_url("https://Node.test:443/"), Some((true, "node.test".into(), None)));
        assert_eq!(parse_url("http://[::1]:9000"), Some((false, "[::1]".into(), Some(9000))));
        for url in ["n.test", "ftp://n.test", "http://n.test:90000", "http://n/b", "http://u:p@n"] {
            assert_eq!(parse_url(url), None, "{url}");
        }
    }

    #[test]
    fn requests_for_an_aws_bucket_go_to_its_regional_host() {
        let alias = Alias { path: "dns".into(), ..Alias::anonymous("http://s3.amazonaws.com") };
        let remote = Remote::new("s3", &alias, None, false).unwrap();
        let host = |bucket| remote.route(&Call::new("GET", bucket, "")).host;
        assert!(remote.set_region("b", "eu-west-1") && !remote.set_region("b", "other.test/"));
        assert_eq!(host("b"), "b.s3.eu-west-1.amazonaws.com");
        assert_eq!(host("with.dots"), "s3.amazonaws.com");
        assert_eq!(aws_region("s3.dualstack.eu-west-1.amazonaws.com").unwrap(), "eu-west-1");
    }
}
