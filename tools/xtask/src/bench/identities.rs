//! `cargo xtask bench --identities`: what requests and administration take with very many users, each with an access key,
//! a policy and a group, next to the same with a few.

use std::io::{self, Cursor, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Map, Value, json};
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use super::Options;
use crate::proc;
use crate::s3::{Client, Credentials, Request};
use crate::server::{self, Launch, Layout, Server};
use crate::verdict::Verdict;

const FEW: usize = 100;
const READY: Duration = Duration::from_secs(30);
/// Of an import of them all.
const LIMIT: Duration = Duration::from_secs(3600);
const REQUESTS: usize = 2000;
const GROUPS: usize = 100;

type Query = &'static [(&'static str, &'static str)];

/// Calls that look for what refers to something, by what they are called here.
const CALLS: [(&str, &str, &str, Query); 5] = [
    ("remove a user", "DELETE", "remove-user", &[("accessKey", "user000007")]),
    ("remove a policy", "DELETE", "remove-canned-policy", &[("name", "spare")]),
    ("the members of a group", "GET", "group", &[("group", "team1")]),
    ("the keys of a user", "GET", "list-service-accounts", &[("user", "user000001")]),
    ("all users", "GET", "list-users", &[]),
];

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let many = if options.short { 2_000 } else { 100_000 };
    let program = server::program(options.other()?)?;
    let launch = Launch::new(&program, &folder.join("drives"), Layout::FOUR)?;
    let mut server = launch.start()?;
    server.await_ready(READY)?;
    let mut root = launch.client(LIMIT);
    ask(&mut root, &Request::new("PUT", "bucket", ""))?;
    ask(&mut root, &Request::new("PUT", "bucket", "key").body(b"data"))?;
    for count in [FEW, many] {
        let archive = archive(count)?;
        let taken = measure(&server, || {
            ask(&mut root, &Request::new("PUT", "minio", "admin/v3/import-iam").body(&archive))
        })?;
        println!("{count} users, each with an access key; taken in {taken}");
        let first = measure(&server, || read_by(&launch, count.min(REQUESTS), 1))?;
        println!("  {first} for the first requests of {} users", count.min(REQUESTS));
        let again = measure(&server, || read_by(&launch, 1, REQUESTS))?;
        println!("  {again} for {REQUESTS} requests of one user");
        for (name, method, call, query) in CALLS {
            let path = format!("admin/v3/{call}");
            let request = Request::new(method, "minio", &path).query(query);
            let taken = measure(&server, || ask(&mut root, &request))?;
            println!("  {taken} for {name}");
        }
    }
    server.stop()?;
    Ok(Verdict { passed: 1, failed: 0 })
}

fn ask(client: &mut Client, request: &Request<'_>) -> Result<()> {
    let status = client.call(request).map_err(io::Error::from)?.status;
    ensure!(status == 200, "{} {} was answered {status}", request.method, request.key);
    Ok(())
}

/// So many users ask for the object, each so many times.
fn read_by(launch: &Launch, users: usize, times: usize) -> Result<()> {
    for user in (0..users).map(|index| index + 10) {
        let credentials = Credentials { access: key(user), secret: secret(user) };
        let mut client = Client::new(launch.address, &credentials, READY);
        for _ in 0..times {
            ask(&mut client, &Request::new("GET", "bucket", "key"))?;
        }
    }
    Ok(())
}

/// Time on the clock, and CPU of the server.
fn measure(server: &Server, work: impl FnOnce() -> Result<()>) -> Result<String> {
    let (began, cpu) = (Instant::now(), proc::cpu_seconds(server.pid())?);
    work()?;
    let cpu = proc::cpu_seconds(server.pid())? - cpu;
    Ok(format!("{:.2} s ({cpu:.2} s of CPU)", began.elapsed().as_secs_f64()))
}

fn user(index: usize) -> String {
    format!("user{index:06}")
}

fn key(index: usize) -> String {
    format!("key{index:06}")
}

fn secret(index: usize) -> String {
    format!("secret-{index:08}")
}

/// As `mc admin cluster iam export` writes it.
fn archive(count: usize) -> Result<Vec<u8>> {
    let each = |of: &dyn Fn(usize) -> (String, Value)| {
        // The readers begin at the tenth.
        Value::Object((0..count + 10).map(of).collect::<Map<String, Value>>())
    };
    let spare = json!({"Version": "2012-10-17", "Statement":
        [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::*"]}]});
    let members = |group: usize| (group..count + 10).step_by(GROUPS).map(user).collect::<Vec<_>>();
    let groups = (0..GROUPS).map(|group| {
        (format!("team{group}"), json!({"status": "enabled", "members": members(group)}))
    });
    let documents = [
        ("policies", json!({ "spare": spare })),
        ("users", each(&|one| (user(one), json!({"secretKey": secret(one), "status": "enabled"})))),
        ("user_mappings", each(&|one| (user(one), json!({"policy": "readonly"})))),
        ("groups", Value::Object(groups.collect())),
        (
            "svcaccts",
            each(&|one| {
                let key_entry =
                    json!({"parent": user(one), "secretKey": secret(one), "status": "on"});
                (key(one), key_entry)
            }),
        ),
    ];
    let mut archive = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, document) in documents {
        archive.start_file(format!("iam-assets/{name}.json"), SimpleFileOptions::default())?;
        archive.write_all(document.to_string().as_bytes())?;
    }
    Ok(archive.finish()?.into_inner())
}
