//! Transfers through a proxy that breaks connections, and with stores that misbehave.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::{fs, thread};

use basalt_harness::{SECRET, USER};

use crate::shell::Shell;

const MIB: u64 = 1 << 20;
/// Three parts of 16 MiB, and a short one.
const LARGE_BYTES: u64 = 49 * MIB;

#[expect(clippy::disallowed_methods, reason = "real sockets need real threads")]
fn spawn(work: impl FnOnce() + Send + 'static) {
    thread::spawn(work);
}

/// Serves each connection to a new port on its own thread.
pub(crate) fn listen(serve: impl Fn(TcpStream) + Clone + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    spawn(move || {
        for (stream, serve) in listener.incoming().map(|it| (it.unwrap(), serve.clone())) {
            spawn(move || serve(stream));
        }
    });
    address
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Fault {
    #[default]
    None,
    /// Breaks the connection that carries the 20th MiB.
    Break,
    /// Changes a bit there.
    Corrupt,
    /// Holds back all transfers of the second part.
    Stall,
}

#[derive(Default)]
struct Wire {
    fault: Fault,
    bytes: u64,
}

/// Sets the alias `p` to a proxy of the server.
fn proxy(shell: &Shell) -> Arc<Mutex<Wire>> {
    let (wire, server) = (Arc::new(Mutex::new(Wire::default())), shell.cluster.addresses[0]);
    let shared = Arc::clone(&wire);
    let address = listen(move |client| {
        let server = TcpStream::connect(server).unwrap();
        let (back, wire) =
            ([&server, &client].map(|it| it.try_clone().unwrap()), Arc::clone(&shared));
        spawn(move || pass(back, &wire));
        pass([client, server], &shared);
    });
    shell.ok(&format!("basalt alias set p http://{address} {USER} '{SECRET}'"));
    wire
}

fn pass([mut from, mut to]: [TcpStream; 2], wire: &Mutex<Wire>) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let mut wire = wire.lock().unwrap();
        wire.bytes += length as u64;
        let head = String::from_utf8_lossy(&buffer[..length.min(1024)]);
        match wire.fault {
            Fault::Stall if head.contains("partNumber=2&") || head.contains("bytes=16777216-") => {
                drop(wire);
                // Until the client is killed.
                _ = std::io::copy(&mut from, &mut std::io::sink());
                break;
            }
            Fault::Break | Fault::Corrupt if wire.bytes > 20 * MIB && length > 4096 => {
                if std::mem::take(&mut wire.fault) == Fault::Break {
                    break;
                }
                buffer[length - 1] ^= 1;
            }
            _ => {}
        }
        drop(wire);
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
    }
    _ = [from, to].map(|stream| stream.shutdown(Shutdown::Both));
}

fn with_large_object() -> (Shell, impl Fn(Fault) -> u64) {
    let shell = Shell::with_server();
    shell.ok(&format!(
        "head -c {LARGE_BYTES} /dev/urandom > large; basalt mb s/bucket; basalt cp large s/bucket"
    ));
    let wire = proxy(&shell);
    // Sets the next fault, and returns the bytes since the last call.
    (shell, move |fault| {
        std::mem::replace(&mut *wire.lock().unwrap(), Wire { fault, bytes: 0 }).bytes
    })
}

#[test]
fn a_broken_connection_is_retried() {
    let (shell, inject) = with_large_object();
    for script in [
        "basalt cp large p/bucket/up; basalt cat s/bucket/up | cmp - large",
        "basalt cp p/bucket/large down; cmp down large",
        "basalt cat p/bucket/large | cmp - large",
    ] {
        inject(Fault::Break);
        shell.ok(script);
        assert!(inject(Fault::None) > LARGE_BYTES);
    }
}

#[test]
fn corrupted_bytes_never_get_the_name_of_the_target() {
    let (shell, inject) = with_large_object();
    shell.ok("mkdir out; echo before > out/large");
    for script in [
        "cp p/bucket/large out",
        "cat p/bucket/large > /dev/null",
        "cp large p/bucket/up",
        "cp p/bucket/large s/bucket/up",
    ] {
        inject(Fault::Corrupt);
        shell.fails(&format!("basalt {script}"), 1, "checksum");
    }
    assert_eq!(
        shell.ok("ls -A out; cat out/large; basalt ls s/bucket/up; basalt ls -I s/bucket"),
        "large\nbefore\n"
    );
}

#[test]
fn a_second_run_sends_only_the_parts_that_a_killed_one_lacks() {
    let (shell, inject) = with_large_object();
    let has_other_parts = |is_upload: bool| match is_upload {
        true => {
            let uploads = shell.cluster.client(0).get("/bucket?uploads=");
            basalt_s3_client::text_of(&uploads, "UploadId").pop().is_some_and(|id| {
                let parts = shell.cluster.client(0).get(&format!("/bucket/up?uploadId={id}"));
                basalt_s3_client::text_of(&parts, "PartNumber").len() == 3
            })
        }
        false => fs::read_dir(shell.path("out")).into_iter().flatten().any(|partial| {
            let bytes = fs::read(partial.unwrap().path()).unwrap();
            let slots = bytes.get(LARGE_BYTES as usize..).unwrap_or_default();
            slots.chunks(8).filter(|slot| *slot != [0; 8]).count() == 3
        }),
    };
    for (copy, is_upload) in [("cp large p/bucket/up", true), ("cp p/bucket/large out/", false)] {
        inject(Fault::Stall);
        let mut first = shell.command(&format!("exec basalt {copy}")).spawn().unwrap();
        shell.cluster.wait_until("three parts have arrived", || has_other_parts(is_upload));
        first.kill().and_then(|()| first.wait()).unwrap();
        assert!(!shell.path("out/large").exists());
        inject(Fault::None);
        shell.ok(&format!("basalt {copy}"));
        // The proxy may still have been reading what the first run sent.
        assert!(inject(Fault::None) < 33 * MIB, "{copy}");
    }
    shell.ok("basalt cat s/bucket/up | cmp - large; cmp out/large large");
    assert_eq!(shell.ok("ls -A out; basalt ls -I s/bucket"), "large\n");
}

/// Sets the alias `m` to a store that responds with a status and a body to each request's head.
/// Header fields and an empty line may precede the body. Returns the heads that it has received.
pub(crate) fn mock(shell: &Shell, respond: fn(&str) -> (u16, String)) -> Arc<Mutex<Vec<String>>> {
    let heads = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&heads);
    let address = listen(move |stream| {
        let (mut reader, mut head) = (BufReader::new(&stream), String::new());
        while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head).unwrap() > 0 {}
        let length =
            head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        std::io::copy(&mut reader.take(length.unwrap_or(0)), &mut std::io::sink()).unwrap();
        let (status, body) = respond(&head);
        let (fields, body) = body
            .split_once("\r\n\r\n")
            .map_or((String::new(), &*body), |(fields, body)| (format!("{fields}\r\n"), body));
        seen.lock().unwrap().push(head);
        let length = body.len();
        _ = write!(
            &stream,
            "HTTP/1.1 {status} -\r\n{fields}connection: close\r\ncontent-length: {length}\r\n\r\n{body}"
        );
    });
    shell.ok(&format!("basalt alias set m http://{address} key secret --api s3v4"));
    heads
}

fn page(keys: &[&str], end: &str) -> (u16, String) {
    let keys: String = keys
        .iter()
        .map(|key| format!("<Contents><Key>{key}</Key><Size>1</Size></Contents>"))
        .collect();
    (200, format!("<ListBucketResult>{keys}{end}</ListBucketResult>"))
}

#[test]
fn nothing_is_removed_after_a_listing_that_cannot_be_trusted() {
    let shell = Shell::new(None);
    mock(&shell, |head| match head.split([' ', '?']).nth(1).unwrap() {
        _ if head.contains("continuation-token") => (403, String::new()),
        "/fails" => page(
            &["b"],
            "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>",
        ),
        "/ends" => page(&["b"], "<IsTruncated>true</IsTruncated>"),
        "/website" => (200, "<html></html>".to_owned()),
        _ => (200, "x".to_owned()),
    });
    shell.ok("mkdir out; touch out/a out/c");
    for bucket in ["fails", "ends", "website"] {
        shell.fails(&format!("basalt mirror --remove m/{bucket} out"), 1, "nothing was removed");
        assert_eq!(shell.ok("ls out"), "a\nb\nc\n");
    }
}

#[test]
fn a_mirror_handles_an_unsorted_listing() {
    let shell = Shell::new(None);
    mock(&shell, |head| match head.contains("list-type") {
        true => page(&["docs/a", "docs.html", "a"], ""),
        false => (200, "x".to_owned()),
    });
    shell.ok(
        "mkdir out; printf x | tee out/a out/b out/docs.html; basalt mirror --remove m/bucket out",
    );
    assert_eq!(shell.ok("find out -type f | LC_ALL=C sort"), "out/a\nout/docs.html\nout/docs/a\n");
}

#[test]
fn a_store_that_ignores_a_request_for_encryption_fails_the_copy() {
    let shell = Shell::new(None);
    mock(&shell, |_| (200, String::new()));
    shell.fails(
        "touch file; MC_ENC_S3=m/bucket basalt cp file m/bucket/",
        1,
        "without its encryption",
    );
}

#[test]
fn keys_that_would_leave_the_target_fail_and_the_others_are_copied() {
    let shell = Shell::new(None);
    mock(&shell, |head| match head.contains("list-type") {
        true => page(&["../escaped", "/escaped", "a/../../escaped", "good", "link/escaped"], ""),
        false => (200, "x".to_owned()),
    });
    shell.ok("mkdir out; ln -s .. out/link");
    for copy in ["cp -r m/bucket/ out", "mirror m/bucket out"] {
        shell.fails(&format!("basalt {copy}"), 1, "cannot copy");
        assert_eq!(shell.ok("find . -name escaped -o -name good; rm out/good"), "./out/good\n");
    }
}

#[test]
fn a_store_that_refuses_crcs_gets_an_md5() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| match head.contains("x-amz-checksum") {
        true => (501, "<Error><Code>NotImplemented</Code></Error>".to_owned()),
        false => (200, "<Result><UploadId>1</UploadId></Result>".to_owned()),
    });
    shell.ok("echo 1 > small; head -c 17000000 /dev/zero > large; basalt cp small m/bucket/; basalt cp large m/bucket/");
    let heads = heads.lock().unwrap();
    let stored = Vec::from_iter(
        heads.iter().filter(|it| it.starts_with("PUT") && !it.contains("x-amz-checksum")),
    );
    assert!(
        stored.len() == 3 && stored.iter().all(|head| head.contains("content-md5: ")),
        "{stored:?}"
    );
}

/// The heads that begin with `method`.
fn requests(heads: &Mutex<Vec<String>>, method: &str) -> Vec<String> {
    heads.lock().unwrap().iter().filter(|it| it.starts_with(method)).cloned().collect()
}

#[test]
fn an_upload_announces_no_checksum_that_its_parts_lack() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| {
        let id = if head.contains("x-amz-checksum-algorithm") { "announced" } else { "plain" };
        (200, format!("<Result><UploadId>{id}</UploadId></Result>"))
    });
    shell.ok("head -c 17000000 /dev/zero > large; basalt cp large m/bucket/");
    let parts = requests(&heads, "PUT");
    assert!(parts.len() == 2 && parts.iter().all(|it| it.contains("uploadId=plain")), "{parts:?}");
    assert!(requests(&heads, "DELETE")[0].contains("uploadId=announced"));
}

#[test]
fn mv_uses_a_conditional_delete_if_the_store_supports_it() {
    static IS_REPLACED: AtomicBool = AtomicBool::new(false);
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| {
        match head.starts_with("DELETE") && head.contains("if-match: \"old\"") {
            true if head.contains("/raced") => {
                IS_REPLACED.store(true, Ordering::Relaxed);
                (412, String::new())
            }
            true => (501, String::new()),
            false if IS_REPLACED.load(Ordering::Relaxed) => {
                (200, "etag: \"new\"\r\n\r\nx".to_owned())
            }
            false => (200, "etag: \"old\"\r\n\r\nx".to_owned()),
        }
    });
    shell.ok("basalt mv m/bucket/plain ./");
    shell.fails("basalt mv m/bucket/raced ./", 1, "is kept");
    let conditions =
        Vec::from_iter(requests(&heads, "DELETE").iter().map(|it| it.contains("if-match")));
    assert_eq!(conditions, [true, false, true]);
}

#[test]
fn mv_keeps_its_source_if_the_store_only_echoes_an_unusual_key() {
    let shell = Shell::new(None);
    mock(&shell, |head| match head.contains("list-type") {
        true if head.contains("prefix=a%2F%2Fb ") => page(&["a//b"], ""),
        true => page(&[], ""),
        false => (200, "x".to_owned()),
    });
    for key in ["a//b", "a/./b", "a/../b", "a\\b"] {
        shell.fails(
            &format!("echo 1 > file; basalt mv file 'm/bucket/{key}'"),
            1,
            "under one name",
        );
        assert!(shell.path("file").exists());
    }
}

#[test]
fn a_mirror_leaves_no_object_that_lacks_its_encryption() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| match head.contains("list-type") {
        true => page(&[], ""),
        false => (200, String::new()),
    });
    let mirror =
        "mkdir in; touch in/{a,b}; basalt mirror --max-workers 1 --enc-s3 m/bucket in m/bucket";
    shell.fails(mirror, 1, "removed again");
    assert_eq!(["PUT", "DELETE /bucket/a"].map(|it| requests(&heads, it).len()), [1, 1]);
}

#[test]
fn a_rule_that_loses_a_condition_is_withdrawn() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |_| {
        (200, "<L><Rule><ID>r</ID><Expiration><Days>1</Days></Expiration></Rule></L>".to_owned())
    });
    let rules = r#"{"Rules":[{"ID":"r","Status":"Enabled","Expiration":{"Days":1},"Filter":{"Tag":{"Key":"a"}}}]}"#;
    shell.fails(
        &format!("echo '{rules}' | basalt ilm rule import m/bucket"),
        1,
        "drops the condition `Tag`",
    );
    for flags in ["--tags a=1", "--size-gt 1MiB", "--prefix a", "--noncurrent-expire-newer 2"] {
        shell.fails(&format!("basalt ilm rule edit --id r {flags} m/bucket"), 1, "are not changed");
    }
    assert_eq!(requests(&heads, "PUT").len(), 10);
    mock(&shell, |head| {
        (if head.contains("GET /bucket?lifecycle") { 404 } else { 200 }, String::new())
    });
    shell.ok("basalt ilm rule add --expire-days 1 m/bucket");
}

#[test]
fn an_object_without_a_checksum_is_read_if_its_etag_suggests_other_content() {
    let shell = Shell::new(None);
    mock(&shell, |head| {
        let listing = |name: &str| {
            let entry = format!("<Key>k</Key><Size>90000</Size><ETag>{name}-2</ETag>");
            (200, format!("<ListBucketResult><Contents>{entry}</Contents></ListBucketResult>"))
        };
        match head.split([' ', '?']).nth(1).unwrap() {
            "/source/k" => (200, "x-amz-checksum-crc32: y/Q5Jg==\r\n\r\n123456789".to_owned()),
            "/same/k" => (200, "123456789".to_owned()),
            "/other/k" => (200, "987654321".to_owned()),
            bucket => listing(bucket),
        }
    });
    assert_eq!(shell.ok("basalt diff m/source m/same"), "");
    assert!(shell.ok("basalt diff m/source m/other").starts_with('!'));
}

#[test]
fn a_policy_is_attached_with_the_content_type_that_minio_requires() {
    let shell = Shell::new(None);
    mock(&shell, |head| {
        (if head.contains("application/octet-stream") { 200 } else { 400 }, String::new())
    });
    shell.ok("basalt admin policy attach m readonly --user reader");
}

#[test]
fn neither_an_expiry_date_nor_a_redirect_is_dropped_in_silence() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| {
        let fields =
            "expires: Tue, 01 Jan 2030 00:00:00 GMT\r\nx-amz-website-redirect-location: /new";
        match head.starts_with("HEAD /bucket/source") {
            true => (200, format!("{fields}\r\n\r\nx")),
            false => (200, "<ListBucketResult/>".to_owned()),
        }
    });
    shell.fails("basalt cp m/bucket/source m/bucket/copy", 0, "lacks its website redirect");
    assert!(requests(&heads, "PUT")[0].contains("x-amz-metadata-directive: REPLACE"));
    shell.fails("basalt mv m/bucket/source m/bucket/copy", 1, "without its website redirect");
}

fn path_of(head: &str) -> &str {
    head.split([' ', '?']).nth(1).unwrap()
}

#[test]
fn an_object_that_another_hides_from_the_listing_is_not_taken_for_absent() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| match path_of(head) {
        "/source" => page(&["a", "a.b"], ""),
        "/backup" => page(&["a", "a.b", "a/gone", "a/live"], ""),
        "/source/a/gone" => (404, String::new()),
        _ => (200, "x".to_owned()),
    });
    shell.ok("basalt mirror --remove m/source m/backup");
    assert!(requests(&heads, "POST").is_empty());
    assert_eq!(
        Vec::from_iter(requests(&heads, "DELETE").iter().map(|it| path_of(it))),
        ["/backup/a/gone"]
    );
}

#[test]
fn a_changed_download_of_an_object_without_a_checksum_is_restored() {
    let shell = Shell::new(None);
    mock(&shell, |head| match path_of(head) {
        "/bucket" => page(&["k"], ""),
        _ => (200, "x".to_owned()),
    });
    shell.ok("
        basalt mirror m/bucket out; touch out/k; [ -z \"$(basalt diff m/bucket out)\" ]
        printf y > out/k; basalt diff m/bucket out | grep '^!'
        for files in 1 0; do basalt mirror --overwrite m/bucket out | grep \"Copied $files file\"; done
        grep x out/k");
}

#[test]
fn metadata_is_compared_without_its_encoding() {
    let shell = Shell::new(None);
    mock(&shell, |head| {
        let titled =
            |title: &str| (200, format!("content-type: a/b\r\nx-amz-meta-title: {title}\r\n\r\nx"));
        match path_of(head) {
            "/raw/k" => titled("héllo"),
            "/base64/k" => titled("=?UTF-8?B?aMOp?= =?UTF-8?B?bGxv?="),
            "/quoted/k" => titled("=?utf-8?q?h=C3=A9llo?="),
            "/other/k" => titled("=?utf-8?q?h=C3=A8llo?="),
            _ => page(&["k"], ""),
        }
    });
    for (target, differs) in [("base64", false), ("quoted", false), ("other", true)] {
        let said = shell.ok(&format!("basalt mirror -a --overwrite --dry-run m/raw m/{target}"));
        assert_eq!(said.contains("->"), differs, "{target}");
    }
}

#[test]
fn a_store_with_an_anonymous_identity_is_not_called_private() {
    let shell = Shell::new(None);
    mock(&shell, |head| {
        let error = |status, code: &str| (status, format!("<Error><Code>{code}</Code></Error>"));
        match path_of(head) {
            _ if head.starts_with("DELETE") => (200, String::new()),
            _ if head.contains("?policy") => error(404, "NoSuchBucketPolicy"),
            path if path.starts_with("/open/") => error(404, "NoSuchKey"),
            _ => error(403, "AccessDenied"),
        }
    });
    shell.ok(
        "basalt anonymous get m/open | grep custom; basalt anonymous get m/shut | grep private",
    );
    shell.fails("basalt anonymous set private m/open", 1, "identities");
}

#[test]
fn a_directory_in_a_store_is_not_read_as_an_object_and_can_be_replaced_by_one() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| {
        let (status, body) = match path_of(head) {
            "/bucket" if head.contains("delimiter") => page(&[], ""),
            "/bucket" => page(&["q/old"], ""),
            "/bucket/q" if head.starts_with("HEAD") => (404, String::new()),
            _ => (200, String::new()),
        };
        (status, format!("server: SeaweedFS\r\n\r\n{body}"))
    });
    shell.fails("basalt cat m/bucket/q", 1, "is a folder");
    shell.ok("mkdir in; touch in/{q,q.txt}; basalt mirror --overwrite --remove in m/bucket");
    let changes = requests(&heads, "");
    let changes = changes.iter().filter(|it| it.starts_with(['P', 'D'])).map(|it| path_of(it));
    assert_eq!(
        Vec::from_iter(changes),
        ["/bucket/q.txt", "/bucket/q/old", "/bucket/q/", "/bucket/q"]
    );
}

#[test]
fn a_directory_that_a_store_describes_as_an_empty_object_is_not_copied() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| match path_of(head) {
        "/bucket" if head.contains("prefix=empty ") => page(&["empty"], ""),
        "/bucket" => page(&["docs/a"], ""),
        _ => (200, "server: SeaweedFS\r\netag: \"\"\r\n\r\n".to_owned()),
    });
    shell.ok("echo 1 > file");
    for command in
        ["cp m/bucket/docs file", "mv m/bucket/docs file", "cat m/bucket/docs", "rm m/bucket/docs"]
    {
        shell.fails(&format!("basalt {command}"), 1, "is a folder");
    }
    assert!(requests(&heads, "DELETE").is_empty());
    assert_eq!(shell.ok("basalt cp m/bucket/empty ./ > /dev/null; cat file empty"), "1\n");
}

#[test]
fn an_object_that_a_directory_hides_from_the_listing_is_not_taken_for_absent() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| {
        let (status, body) = match path_of(head) {
            "/source" => page(&["live/a", "replaced/a"], ""),
            "/backup" => page(&["gone", "live", "live/a", "replaced", "replaced/a"], ""),
            "/source/live" if head.starts_with("GET") => (200, "x".to_owned()),
            "/source/replaced" if head.starts_with("GET") => (200, String::new()),
            "/source/gone" | "/source/live" | "/source/replaced" => (404, String::new()),
            _ => (200, "x".to_owned()),
        };
        (status, format!("server: SeaweedFS\r\n\r\n{body}"))
    });
    let said = shell.ok("basalt mirror --remove --dry-run m/source m/backup");
    let removed = Vec::from_iter(said.lines().filter_map(|it| it.strip_prefix("Would remove ")));
    assert_eq!(removed, ["`m/backup/gone`.", "`m/backup/replaced`."]);
    assert!(requests(&heads, "DELETE").is_empty());
}

#[test]
fn a_size_limit_of_zero_is_not_sent_to_a_store_that_would_drop_it() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |_| {
        (200, "<L><Rule><ID>r</ID><Expiration><Days>1</Days></Expiration></Rule></L>".to_owned())
    });
    for verb in ["add", "edit"] {
        let command = format!("basalt ilm rule {verb} --id r --size-lt 0 --expire-days 1 m/bucket");
        shell.fails(&command, 2, "above zero");
    }
    assert!(requests(&heads, "PUT").is_empty());
}

#[test]
fn a_small_encrypted_object_is_read_if_only_its_copy_has_a_checksum() {
    let shell = Shell::new(None);
    mock(&shell, |head| {
        let encrypted = |body| (200, format!("x-amz-server-side-encryption: AES256\r\n\r\n{body}"));
        match path_of(head) {
            "/copy/k" => (200, "x-amz-checksum-crc32: y/Q5Jg==\r\n\r\n123456789".to_owned()),
            "/same/k" => encrypted("123456789"),
            "/other/k" => encrypted("987654321"),
            _ => page(&["k"], ""),
        }
    });
    for (source, differs) in [("same", false), ("other", true)] {
        let said = shell.ok(&format!("basalt mirror --overwrite --dry-run m/{source} m/copy"));
        assert_eq!(said.contains("->"), differs, "{source}");
    }
}

#[test]
fn a_copy_under_a_normalised_key_is_replaced_if_it_lacks_attributes() {
    let shell = Shell::new(None);
    mock(&shell, |head| match path_of(head) {
        "/source" => page(&["/k"], ""),
        "/current" | "/outdated" => page(&["k"], ""),
        "/outdated//k" => (200, "content-type: a/b\r\n\r\nx".to_owned()),
        _ => (200, "content-type: a/b\r\nx-amz-meta-note: kept\r\n\r\nx".to_owned()),
    });
    for (target, is_copied) in [("current", false), ("outdated", true)] {
        let said = shell.ok(&format!("basalt mirror -a --overwrite --dry-run m/source m/{target}"));
        assert_eq!(said.contains("->"), is_copied, "{target}: {said}");
    }
}

#[test]
fn a_copy_that_keeps_the_tags_of_its_source_gets_the_requested_ones_or_fails() {
    static IS_RETAGGED: AtomicBool = AtomicBool::new(false);
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| {
        let (is_put, is_mendable) = (head.starts_with("PUT"), path_of(head) == "/mends/k");
        if !head.lines().next().unwrap().contains("?tagging") {
            return (200, if is_put { "<CopyObjectResult/>" } else { "x" }.to_owned());
        }
        IS_RETAGGED.fetch_or(is_put && is_mendable, Ordering::Relaxed);
        let is_retagged = is_mendable && IS_RETAGGED.load(Ordering::Relaxed);
        let old = if is_retagged { "" } else { "<Tag><Key>old</Key><Value/></Tag>" };
        (200, format!("<Tagging><TagSet><Tag><Key>new</Key><Value/></Tag>{old}</TagSet></Tagging>"))
    });
    shell.fails("basalt mv --tags new= m/source/k m/ignores/k", 1, "is stored without its tags");
    assert!(requests(&heads, "DELETE").is_empty());
    shell.ok("basalt cp --tags new= m/source/k m/mends/k");
    assert!(IS_RETAGGED.load(Ordering::Relaxed));
}

#[test]
fn mv_deletes_an_object_that_is_listed_with_another_etag() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| match head.contains("list-type") {
        true => {
            let entry = "<Key>empty/</Key><Size>0</Size><ETag>listed</ETag>";
            (200, format!("<ListBucketResult><Contents>{entry}</Contents></ListBucketResult>"))
        }
        false => (200, "etag: other\r\n\r\n".to_owned()),
    });
    shell.ok("basalt mv -r m/bucket/ ./out/; [ -d out/empty ]");
    assert_eq!(requests(&heads, "DELETE /bucket/empty/").len(), 1);
}

#[test]
fn a_replacement_that_lacks_its_tags_stays_and_fails_each_run() {
    static IS_REPLACED: AtomicBool = AtomicBool::new(false);
    const MD5_OF_NOTHING: &str = "d41d8cd98f00b204e9800998ecf8427e";
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| {
        match IS_REPLACED.fetch_or(head.starts_with("PUT"), Ordering::SeqCst) {
            false if head.contains("list-type") => page(&["a"], ""),
            true if head.contains("list-type") => page(
                &[],
                &format!(
                    "<Contents><Key>a</Key><Size>0</Size><ETag>{MD5_OF_NOTHING}</ETag></Contents>"
                ),
            ),
            _ if head.contains("?tagging") => {
                (200, "<Tagging><TagSet></TagSet></Tagging>".to_owned())
            }
            _ => (200, format!("etag: {MD5_OF_NOTHING}\r\n\r\n")),
        }
    });
    shell.ok("mkdir in; touch in/a");
    for _ in 0..2 {
        shell.fails("basalt mirror --overwrite --tags a=b in m/bucket", 1, "without its tags");
    }
    assert_eq!(requests(&heads, "DELETE").len(), 0);
}

#[test]
fn a_copy_that_ignores_the_requested_metadata_is_sent_again_as_an_upload() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| match head.contains("x-amz-copy-source") {
        true => (200, "<CopyObjectResult></CopyObjectResult>".to_owned()),
        false => (200, "content-type: text/old\r\n\r\nx".to_owned()),
    });
    shell.ok("basalt cp --attr Content-Type=text/new m/bucket/a m/bucket/b");
    let writes = requests(&heads, "PUT");
    assert_eq!(Vec::from_iter(writes.iter().map(|it| it.contains("copy-source"))), [true, false]);
}

#[test]
fn a_listed_folder_without_an_object_is_copied() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| match head {
        _ if head.contains("list-type") => page(&[], "<Contents><Key>empty/</Key></Contents>"),
        _ if head.starts_with("PUT") => (200, String::new()),
        _ => (404, "<Error><Code>NoSuchKey</Code></Error>".to_owned()),
    });
    shell.ok("basalt cp -r m/source/ m/target/");
    assert_eq!(requests(&heads, "PUT /target/empty/").len(), 1);
}

#[test]
fn rb_keeps_objects_on_a_store_that_deletes_any_bucket() {
    let shell = Shell::new(None);
    let heads = mock(&shell, |head| match head.starts_with("GET") {
        true => page(&["a"], ""),
        false => (200, String::new()),
    });
    shell.fails("basalt rb m/bucket", 1, "add --force");
    assert_eq!(requests(&heads, "DELETE").len(), 0);
}

#[test]
fn an_admin_command_says_why_it_retries() {
    static REQUESTS: AtomicU32 = AtomicU32::new(0);
    let shell = Shell::new(None);
    mock(&shell, |head| {
        match head.starts_with("PUT ") && REQUESTS.fetch_add(1, Ordering::Relaxed) < 5 {
            true => {
                (503, r#"{"Code":"ServiceUnavailable","Message":"a node is not upgraded"}"#.into())
            }
            false => (200, r#"{"enabled":true}"#.into()),
        }
    });
    let said = shell.ok("basalt training enable m/samples 2>&1 >/dev/null");
    assert!(said.contains("a node is not upgraded") && said.contains("Retrying"), "{said}");
}
