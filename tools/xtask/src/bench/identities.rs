//! `cargo xtask bench --identities`: the cost of requests and admin calls with very many users,
//! each with an access key, a policy and a group, compared with a few users.
//!
//! The cost of the IAM store is the difference from a file-defined user with the same policy. The
//! cost of not being root shows in a call that accesses no drive; a GET also reads the bucket
//! policy.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::{Map, Value, json};

use super::Options;
use super::load::send_once;
use super::table;
use super::user::iam_archive;
use crate::proc;
use crate::s3::{Client, Credentials, Request};
use crate::server::{self, Launch, Layout, Server};
use crate::verdict::Verdict;

const FEW: usize = 100;
const READY: Duration = Duration::from_secs(30);
/// Of an import of them all.
const LIMIT: Duration = Duration::from_secs(3600);
const REQUESTS: usize = 2000;
/// Requests of one signer before it is the next one's turn.
const TURN: usize = 160;
const CONNECTIONS: usize = 8;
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
    let (many, rounds) = if options.short { (2_000, 5) } else { (100_000, 101) };
    let program = server::program(options.other()?)?;
    let sites = [Site::start(&program, folder, FEW)?, Site::start(&program, folder, many)?];
    for (name, request) in [
        ("a call that asks no drive", Request::new("GET", "minio", "admin/v3/tier")),
        ("a GET", Request::new("GET", "bucket", "key")),
    ] {
        sites.iter().try_for_each(Site::put_object)?;
        println!("CPU for {name}, the median of {rounds} rounds");
        compare(&sites, &request, rounds)?;
    }
    for site in sites {
        site.administer()?;
        site.server.stop()?;
    }
    Ok(Verdict { passed: 1, failed: 0 })
}

/// A server with so many users.
struct Site {
    users: usize,
    launch: Launch,
    server: Server,
    /// Root, the user of the file, and an access key of the store.
    signers: [Credentials; 3],
}

impl Site {
    fn start(program: &Path, folder: &Path, users: usize) -> Result<Self> {
        let mut launch = Launch::new(program, &folder.join(users.to_string()), Layout::FOUR)?;
        let signers = [launch.credentials.clone(), declare(&mut launch)?, credentials(10)];
        let mut server = launch.start()?;
        server.await_ready(READY)?;
        let (archive, mut root) = (archive(users)?, launch.client(LIMIT));
        let taken = measure(&server, || {
            send_once(
                &mut root,
                &Request::new("PUT", "minio", "admin/v3/import-iam").body(&archive),
            )
        })?;
        println!("{users} users, each with an access key; taken in {taken}");
        send_once(&mut root, &Request::new("PUT", "bucket", ""))?;
        let site = Self { users, launch, server, signers };
        site.put_object()?;
        let first = measure(&site.server, || read_by(&site.launch, users.min(REQUESTS)))?;
        println!("  {first} for the first requests of {} users", users.min(REQUESTS));
        Ok(site)
    }

    /// Rewrites the object for each measurement: the checkpoint that follows a long import would
    /// push it out of memory on one server and not on the other.
    fn put_object(&self) -> Result<()> {
        send_once(
            &mut self.launch.client(READY),
            &Request::new("PUT", "bucket", "key").body(b"data"),
        )
    }

    /// Microseconds of a request by each signer. They use the same connections, and so the same cores.
    fn round(&self, clients: &mut [Client], request: &Request<'_>) -> Result<[f64; 3]> {
        let mut round = [0.0; 3];
        for (micros, signer) in round.iter_mut().zip(&self.signers) {
            let before = proc::exact_cpu_seconds(self.server.pid())?;
            for client in &mut *clients {
                client.sign_as(signer);
                (0..TURN / CONNECTIONS).try_for_each(|_| send_once(client, request))?;
            }
            *micros = (proc::exact_cpu_seconds(self.server.pid())? - before) * 1e6 / TURN as f64;
        }
        Ok(round)
    }

    fn administer(&self) -> Result<()> {
        println!("With {} users", self.users);
        let mut root = self.launch.client(LIMIT);
        for (name, method, call, query) in CALLS {
            let path = format!("admin/v3/{call}");
            let request = Request::new(method, "minio", &path).query(query);
            println!("  {} for {name}", measure(&self.server, || send_once(&mut root, &request))?);
        }
        Ok(())
    }
}

/// So many users ask for the object, once each.
fn read_by(launch: &Launch, users: usize) -> Result<()> {
    for user in (0..users).map(|index| index + 10) {
        let mut client = Client::new(launch.address, &credentials(user), READY);
        send_once(&mut client, &Request::new("GET", "bucket", "key"))?;
    }
    Ok(())
}

/// Servers and signers take turns, so that all meet the same noise.
fn compare(sites: &[Site; 2], request: &Request<'_>, rounds: usize) -> Result<()> {
    let connect = |site: &Site| [(); CONNECTIONS].map(|()| site.launch.client(READY));
    let mut sites = sites.each_ref().map(|site| (site, connect(site), Vec::new()));
    for _ in 0..rounds {
        for (site, clients, rounds) in &mut sites {
            rounds.push(site.round(clients, request)?);
        }
    }
    for (site, _, rounds) in sites {
        let median = |figure: fn(&[f64; 3]) -> f64| {
            table::median(rounds.iter().map(figure)).expect("there are rounds")
        };
        println!(
            "  {} users: an access key {:.1} us, {:+.1} beside a user of the file, {:+.1} beside root",
            site.users,
            median(|[_, _, kept]| *kept),
            median(|[_, declared, kept]| kept - declared),
            median(|[root, _, kept]| kept - root),
        );
    }
    Ok(())
}

/// Gives the server a file with one user.
fn declare(launch: &mut Launch) -> Result<Credentials> {
    let user = Credentials { access: "declared".to_owned(), secret: secret(0) };
    let path = launch.folder.join("users.json");
    let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
    let users = json!([{"name": user.access, "secret": user.secret, "policy": policy()}]);
    serde_json::to_writer(file, &users)?;
    launch.environment.push(("BASALT_USERS_FILE", path.display().to_string()));
    Ok(user)
}

fn policy() -> Value {
    json!({"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::bucket/*"]},
        {"Effect": "Allow", "Action": ["admin:ListTier"]},
    ]})
}

fn credentials(index: usize) -> Credentials {
    Credentials { access: key(index), secret: secret(index) }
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
    let members = |group: usize| (group..count + 10).step_by(GROUPS).map(user).collect::<Vec<_>>();
    let groups = (0..GROUPS).map(|group| {
        (format!("team{group}"), json!({"status": "enabled", "members": members(group)}))
    });
    let documents = [
        ("policies", json!({ "spare": policy(), "readers": policy() })),
        ("users", each(&|one| (user(one), json!({"secretKey": secret(one), "status": "enabled"})))),
        ("user_mappings", each(&|one| (user(one), json!({"policy": "readers"})))),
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
    iam_archive(&documents)
}
