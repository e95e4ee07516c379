//! `cargo xtask bench --brokers`: 4 KiB PUTs at full speed into a bucket with a rule for each broker,
//! by turns with a bucket without one. Delivery keeps up if it ends with the last PUT.

use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_harness::broker::{Broker, Kind};

use super::compare::schedule;
use super::deployment::{Deployment, LIMIT, metrics, plan};
use super::load::send_once;
use super::table::Table;
use super::work::{BUCKET, LISTED_BUCKET};
use super::{Options, page};
use crate::chaos::sum_of;
use crate::random;
use crate::s3::Request;
use crate::server::Layout;
use crate::verdict::Verdict;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let (program, mut table) = (options.program()?, Table::default());
    let tables = [Kind::Postgres, Kind::Redis].map(|kind| (kind, true));
    for (kind, is_namespace) in Kind::ALL.map(|kind| (kind, false)).into_iter().chain(tables) {
        let Ok(broker) = Broker::start(kind).inspect_err(|reason| println!("SKIPPED: {reason}"))
        else {
            continue;
        };
        let place = tempfile::tempdir_in(folder)?;
        let mut fleet = plan(&program, place.path(), 1, options.drives.unwrap_or(Layout::FOUR))?;
        let launch = &mut fleet.launches[0];
        broker.add_ca_to(&place.path().join(".minio/certs"));
        launch.environment.push(("HOME", place.path().display().to_string()));
        for (name, value) in broker.variables(&kind.subsystem()) {
            let value = if is_namespace && value == "access" { "namespace".into() } else { value };
            launch.environment.push((name.leak(), value));
        }
        let server = Deployment::start(fleet)?;
        let (rules, query) = (kind.rules(), [("notification", "")]);
        let request = Request::new("PUT", BUCKET, "").query(&query).body(rules.as_bytes());
        send_once(&mut server.target.client(), &request)?;
        let row = format!("{kind:?}{}", if is_namespace { ", namespace" } else { "" });
        measure(options, &server, &row, &mut table).with_context(|| row.clone())?;
    }
    page::publish_own(
        options,
        &table.text("4 KiB PUTs"),
        &format!("Medians of {} turns.", schedule(options)?.0),
    )?;
    Ok(Verdict::of(true))
}

fn measure(options: &Options, server: &Deployment, row: &str, table: &mut Table) -> Result<()> {
    let ((rounds, window), target, body) =
        (schedule(options)?, &server.target, random::bytes(1, 4096));
    let put_into = |bucket| {
        target.run(options.connections, window, &|client, _, _| {
            let key = target.written.fetch_add(1, Relaxed).to_string();
            send_once(client, &Request::new("PUT", bucket, &key).body(&body)).map(|()| Some(1))
        })
    };
    let delivered = || {
        let metrics = metrics(&server.fleet.launches[0], "node")?;
        sum_of(&metrics, "minio_notify_events_sent_total").context("no count of events")
    };
    for round in 1..=rounds {
        let (without, before) = (put_into(LISTED_BUCKET)?, delivered()?);
        let (with, ended) = (put_into(BUCKET)?, Instant::now());
        while delivered()? - before < with.load.amount as f64 {
            ensure!(ended.elapsed() < LIMIT, "the events are not delivered");
            thread::sleep(POLL_INTERVAL);
        }
        let (rate, lag) = (with.load.per_second(), ended.elapsed());
        println!("round {round} of {rounds}, {row}: {rate:.0} PUTs/s, last event after {lag:?}");
        for (column, value) in [
            ("PUTs/s", rate),
            ("without events", without.load.per_second()),
            ("ratio", rate / without.load.per_second()),
            ("ms until the last event", lag.as_secs_f64() * 1e3),
            ("us of CPU", with.server_cpu * 1e6),
            ("us without events", without.server_cpu * 1e6),
        ] {
            table.add(row, column, value);
        }
    }
    Ok(())
}
