//! Scaling with the number of keys: takes the same measurements at each object count, and again
//! after all objects are deleted.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::crowd::{CONNECTIONS, Cost, Crowd, name};
use super::load::Measured;
use super::work::BUCKET;
use super::{MIB, Options};
use crate::s3::{Request, text_of};
use crate::server::Layout;
use crate::verdict::Verdict;
use crate::{proc, random};

const BYTES: usize = 100;
const LISTERS: usize = 4;
const HEAD: &str = "| objects | request | a second | us of CPU | p99.9, ms | longest, ms |\n|---:|---|---:|---:|---:|---:|\n";

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let ascend = options.objects[0] > 0 && options.objects.is_sorted_by(|one, next| one < next);
    ensure!(ascend, "--objects takes numbers above 0, each larger than the one before");
    let layout = if options.two_drives { Layout { drives: 2, parity: 1 } } else { Layout::FOUR };
    let (nodes, budget) = (if options.nodes { layout.drives } else { 1 }, &options.budget);
    let mut crowd = Crowd::start(&options.program()?, folder, (nodes, layout), budget)?;
    println!("{}; {layout} on {nodes} node(s), each with BASALT_MEMORY={budget}", proc::machine());
    let at_first = when_empty(&crowd, "at the start")?;
    let (keys_before, body) = (crowd.keys()?, random::bytes(1, BYTES));
    let (mut verdict, mut table, mut count) = (Verdict::default(), HEAD.to_owned(), 0);
    let mut costs = String::new();
    // A long run shows each figure at once, in case a later step fails.
    let mut note_cost = |count: u64, step: &str, Cost { per_second, cpu_us }| {
        println!("{step}: {per_second:.0} objects a second, {cpu_us:.1} us of CPU each");
        costs += &format!("| {count} | {step} | {per_second:.0} | {cpu_us:.1} |\n");
    };
    for &next in &options.objects {
        println!("\nup to {next} objects");
        let put = crowd.put(count..next, &body)?;
        count = next;
        note_cost(count, "write", Cost::of(&put));
        verdict.check(&format!("memory, writing {count}"), memory(&crowd));
        // At once, so that journals are as full as they are under load.
        crowd.kill()?;
        println!("serves {:.2} s after kill -9", crowd.start_again()?.as_secs_f64());
        crowd.settle()?;
        let rows = row(count, "PUT", &put) + &read(&crowd, count, &body, options.window())?;
        print!("{HEAD}{rows}");
        table += &rows;
        verdict.check(&format!("memory, reading {count}"), memory(&crowd));
        note_cost(count, "list", crowd.cost_of(count, || crowd.list_all(count))?);
        note_cost(count, "heal a drive", crowd.cost_of(count, || crowd.replace_drive())?);
        verdict.check(&format!("memory, healing {count}"), memory(&crowd));
        verdict.check(&format!("answers up to {count}"), crowd.check());
    }
    println!("\ndeleting all of them");
    let delete =
        || crowd.delete(count).map(|deleted| table += &row(count, "DELETE of 1,000", &deleted));
    note_cost(count, "delete", crowd.cost_of(count, delete)?);
    let (limit, mut purged) = (Duration::from_secs(options.purge_seconds), Ok(String::new()));
    let purge = || {
        purged = crowd.await_purge(keys_before, limit);
        Ok(())
    };
    note_cost(count, "purge", crowd.cost_of(count, purge)?);
    println!(
        "\n{table}\n| objects | step | objects a second | us of CPU per object |\n|---:|---|---:|---:|"
    );
    println!("{costs}");
    println!(
        "| | keys on drives | used, MiB | resident, MiB | listing, ms |\n|---|---:|---:|---:|---:|"
    );
    println!("{at_first}\n{}\n", when_empty(&crowd, "deleted")?);
    verdict.check("the purge", purged);
    verdict.check("memory, deleting", memory(&crowd));
    verdict.check("all answers", crowd.check());
    Ok(verdict)
}

/// Each kind of request asks for other objects, chosen by chance.
fn read(crowd: &Crowd, count: u64, body: &[u8], window: Duration) -> Result<String> {
    let any = |step| name(random::mix(step) % count);
    let (target, mut rows) = (&crowd.nodes.target, String::new());
    for (method, first, expected) in [("GET", 1 << 40, body), ("HEAD", 2 << 40, &[])] {
        let measured = target.for_each(first..u64::MAX, CONNECTIONS, window, |client, step| {
            let answer = crowd.ask(client, &Request::new(method, BUCKET, &any(step)))?;
            if answer.is_some_and(|answer| answer != expected) {
                crowd.note(format!("{method} with other bytes"));
            }
            Ok(1)
        })?;
        rows += &row(count, method, &measured);
    }
    let listed = target.for_each(0..u64::MAX, LISTERS, window, |client, step| {
        let query = [("list-type", "2"), ("start-after", &any(step))];
        crowd.ask(client, &Request::new("GET", BUCKET, "").query(&query)).map(|_| 1)
    })?;
    Ok(rows + &row(count, "LIST of 1,000", &listed))
}

fn row(count: u64, request: &str, measured: &Measured) -> String {
    let cpu = measured.server_cpu * 1e6;
    let [most, longest] = [0.999, 1.0].map(|share| measured.percentile_ms(share));
    let rate = measured.load.per_second();
    format!("| {count} | {request} | {rate:.0} | {cpu:.0} | {most:.1} | {longest:.1} |\n")
}

/// Since the nodes started, against what they said then.
fn memory(crowd: &Crowd) -> Result<String> {
    let budget =
        crowd.nodes.fleet.server(0).memory_budget().context("the server tells of no budget")?;
    let (now, peak) = (crowd.most(proc::resident_bytes)?, crowd.most(proc::peak_bytes)?);
    let summary = format!("{} MiB resident, at most {} of {}", now >> 20, peak >> 20, budget >> 20);
    ensure!(peak <= budget + budget / 10, "{summary}");
    Ok(summary)
}

/// The listing is the faster of two, on a connection that is open.
fn when_empty(crowd: &Crowd, when: &str) -> Result<String> {
    crowd.settle()?;
    let (mut client, mut listing) = (crowd.nodes.target.client(), Duration::MAX);
    for _ in 0..2 {
        let begun = Instant::now();
        let page = crowd
            .ask(&mut client, &Request::new("GET", BUCKET, "").query(&[("list-type", "2")]))?;
        listing = listing.min(begun.elapsed());
        if page.is_some_and(|page| !text_of(&page, "Key").is_empty()) {
            crowd.note("a deleted object is listed".to_owned());
        }
    }
    Ok(format!(
        "| {when} | {} | {:.0} | {} | {:.1} |",
        crowd.keys()?,
        crowd.of_all_drives("minio_node_drive_used_bytes")? / MIB,
        crowd.most(proc::resident_bytes)? >> 20,
        listing.as_secs_f64() * 1e3
    ))
}
