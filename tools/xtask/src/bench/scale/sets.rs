//! The parts of `--scale` that run one node with many erasure sets or buckets.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use md5::{Digest, Md5};
use tempfile::TempDir;

use super::{Run, cpu_by_node, total};
use crate::bench::deployment::{Deployment, LIMIT, plan};
use crate::bench::load::send_once;
use crate::bench::work::BUCKET;
use crate::random;
use crate::s3::{Client, Payload, Request, sha256_hex, text_of};
use crate::server::Layout;

const MANY_SETS: usize = 48;
const DRIVES_PER_SET: usize = 4;
/// Every set can fill a page by itself.
const KEYS_PER_SET: u64 = 1100;
const DRIVE_REQUESTS: &str = "basalt_drive_requests_total";
const ASSUME_ROLE: &[u8] = b"Action=AssumeRole&Version=2011-06-15";
const POLICY: &[u8] = br#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow",
    "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::bucket/*"]}]}"#;
const LIFECYCLE: &[u8] = b"<LifecycleConfiguration><Rule><ID>old</ID><Status>Enabled</Status>\
    <Filter></Filter><Expiration><Days>30</Days></Expiration></Rule></LifecycleConfiguration>";
/// Longer than the interval of the workers that look at every bucket.
const LIFECYCLE_WINDOW: Duration = Duration::from_secs(60);

/// A node, and the folder that is removed after it has ended.
struct Node {
    running: Deployment,
    _folder: TempDir,
}

fn start(run: &Run<'_>, program: usize, sets: usize) -> Result<Node> {
    let folder = tempfile::tempdir_in(run.folder)?;
    let layout = Layout { drives: sets * DRIVES_PER_SET, parity: 2 };
    let mut fleet = plan(&run.programs[program].path, folder.path(), 1, layout)?;
    let environment = &mut fleet.launches[0].environment;
    environment.push(("MINIO_ERASURE_SET_DRIVE_COUNT", DRIVES_PER_SET.to_string()));
    environment.push(("BASALT_MEMORY", "4GiB".to_owned()));
    Ok(Node { running: Deployment::start(fleet)?, _folder: folder })
}

/// The CPU seconds and drive requests of a node per second without clients.
fn idle_rates(node: &Deployment, window: Duration) -> Result<(f64, f64)> {
    let read = || Ok::<_, anyhow::Error>((cpu_by_node(node)?[0], total(node, DRIVE_REQUESTS)?));
    let (before, start) = (read()?, Instant::now());
    thread::sleep(window);
    let (seconds, after) = (start.elapsed().as_secs_f64(), read()?);
    Ok(((after.0 - before.0) / seconds, (after.1 - before.1) / seconds))
}

pub(super) fn listing(run: &mut Run<'_>) -> Result<()> {
    let keys = run.options.keys.unwrap_or(KEYS_PER_SET * MANY_SETS as u64);
    ensure!(keys > 1000, "--keys must be above 1,000");
    let name = |number: u64| format!("table/part-{number:08}.parquet");
    let mut nodes = Vec::new();
    for program in run.builds_of_basalt() {
        let pair = [start(run, program, 1)?, start(run, program, MANY_SETS)?];
        for Node { running, .. } in &pair {
            running.target.for_each(0..keys, 64, LIMIT, |client, number| {
                send_once(client, &Request::new("PUT", BUCKET, &name(number))).map(|()| 1)
            })?;
            running.fleet.settle(LIMIT)?;
        }
        nodes.push((program, pair));
    }
    let page = |client: &mut Client, step: u64| {
        let query = [("list-type", "2"), ("start-after", &name(random::mix(step) % (keys - 1000)))];
        let answer = client.call(&Request::new("GET", BUCKET, "").query(&query));
        let listed = text_of(&answer.map_err(std::io::Error::from)?.body, "Key").len();
        ensure!(listed == 1000, "a page has {listed} keys");
        Ok(1)
    };
    let window = run.options.window();
    for _ in 0..run.options.rounds() {
        for (program, pair) in &nodes {
            let cpu_ms = |Node { running, .. }: &Node| {
                let (idle, _) = idle_rates(running, window / 2)?;
                let measured = running.target.for_each(0..u64::MAX, 1, window, page)?;
                Ok::<_, anyhow::Error>(
                    (measured.server_cpu - idle / measured.load.per_second()) * 1e3,
                )
            };
            let (one, many) = (cpu_ms(&pair[0])?, cpu_ms(&pair[1])?);
            run.add("page of 1,000 keys on 1 set, ms of CPU", *program, one);
            run.add("page of 1,000 keys on 48 sets, ms of CPU", *program, many);
            run.add("page of 1,000 keys, 48 sets / 1 set", *program, many / one);
        }
    }
    Ok(())
}

pub(super) fn identities(run: &mut Run<'_>) -> Result<()> {
    let nodes = (0..run.programs.len()).map(|program| start(run, program, MANY_SETS));
    let (nodes, window) = (nodes.collect::<Result<Vec<_>>>()?, run.options.window());
    let policies = AtomicU64::new(0);
    let add_policy = |client: &mut Client| {
        let name = format!("policy-{}", policies.fetch_add(1, Ordering::Relaxed));
        call(client, "PUT", &format!("/minio/admin/v3/add-canned-policy?name={name}"), &[], POLICY)
    };
    let assume_role = |client: &mut Client| {
        client.sign_for("sts");
        call(
            client,
            "POST",
            "/",
            &[("content-type", "application/x-www-form-urlencoded")],
            ASSUME_ROLE,
        )
    };
    type Call<'a> = &'a (dyn Fn(&mut Client) -> Result<u64> + Sync);
    let workloads: [(&str, usize, Call<'_>); 3] = [
        ("AssumeRole, 16 at once", 16, &assume_role),
        ("policy changes, one at a time", 1, &add_policy),
        ("policy changes, 32 at once", 32, &add_policy),
    ];
    for _ in 0..run.options.rounds() {
        for (name, connections, call) in workloads {
            for (program, Node { running, .. }) in nodes.iter().enumerate() {
                let counts = running.is_basalt.then(|| {
                    Ok::<_, anyhow::Error>((
                        idle_rates(running, window / 2)?.1,
                        total(running, DRIVE_REQUESTS)?,
                    ))
                });
                let counts = counts.transpose()?;
                let load = running
                    .target
                    .for_each(0..u64::MAX, connections, window, |client, _| call(client))?
                    .load;
                run.add(&format!("{name}, per second"), program, load.per_second());
                if let Some((idle, before)) = counts {
                    let sent = total(running, DRIVE_REQUESTS)?
                        - before
                        - idle * load.elapsed.as_secs_f64();
                    run.add(
                        &format!("{name}, drive requests each"),
                        program,
                        sent / load.amount as f64,
                    );
                }
            }
        }
    }
    Ok(())
}

/// A request whose body is signed.
fn call(
    client: &mut Client,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<u64> {
    let request = client.sign(method, target, headers, Payload::Hashed(body, &sha256_hex(body)));
    let answer = client.call_raw(&request).map_err(std::io::Error::from)?;
    let (status, text) = (answer.status, String::from_utf8_lossy(&answer.body));
    ensure!(status == 200, "{method} {target}: {status} {text}");
    Ok(1)
}

pub(super) fn lifecycle(run: &mut Run<'_>) -> Result<()> {
    let (buckets, md5) =
        (if run.options.short { 100 } else { 1000 }, BASE64.encode(Md5::digest(LIFECYCLE)));
    let mut nodes = Vec::new();
    for program in run.builds_of_basalt() {
        let node = start(run, program, 1)?;
        node.running.target.for_each(0..buckets, 32, LIMIT, |client, number| {
            let bucket = format!("bucket-{number}");
            client.make_bucket(&bucket)?;
            send_once(client, &Request::new("PUT", &bucket, "key").body(b"data"))?;
            call(
                client,
                "PUT",
                &format!("/{bucket}?lifecycle="),
                &[("content-md5", &md5)],
                LIFECYCLE,
            )
        })?;
        nodes.push((program, node));
    }
    let window = run.options.seconds.unwrap_or(LIFECYCLE_WINDOW);
    // New rules are applied once at the start.
    thread::sleep(window);
    for _ in 0..run.options.rounds() {
        let rates = thread::scope(|scope| {
            let watch = |(_, node): &'_ (usize, Node)| idle_rates(&node.running, window);
            let watchers =
                Vec::from_iter(nodes.iter().map(|node| scope.spawn(move || watch(node))));
            let rates =
                watchers.into_iter().map(|one| one.join().expect("watching does not panic"));
            rates.collect::<Result<Vec<_>>>()
        })?;
        for ((program, _), (_, requests)) in nodes.iter().zip(rates) {
            let row = format!("{buckets} idle buckets with a rule, drive requests per second");
            run.add(&row, *program, requests);
        }
    }
    Ok(())
}
