//! `cargo xtask bench --catalog`: starts a server and PostgreSQL, and collects the rates that
//! `CatalogBench.java` measures for the Iceberg catalog and for Iceberg's JDBC catalog.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use basalt_harness::broker::{Broker, Kind, PASSWORD};

use super::deployment::{Deployment, plan};
use super::table::Table;
use super::work::BUCKET;
use super::{Options, page};
use crate::server::Layout;
use crate::verdict::Verdict;
use crate::{clients, command};

const LIMIT: Duration = Duration::from_secs(3600);

pub(super) fn run(options: &Options, folder: &Path) -> Result<Verdict> {
    let database = Broker::start(Kind::Postgres).map_err(anyhow::Error::msg)?;
    let layout = options.drives.unwrap_or(Layout::FOUR);
    let server = Deployment::start(plan(&options.program()?, folder, 1, layout)?)?;
    let (launch, address) = (&server.fleet.launches[0], database.address);
    let jdbc = format!(
        "jdbc:postgresql://{address}/postgres?user=basalt&password={PASSWORD}&sslmode=disable"
    );
    let tables = if options.short { 200 } else { 10_000 };

    let (mut java, mut table) = (clients::catalog_benchmark()?(), Table::default());
    java.args([&launch.endpoint(), BUCKET, &jdbc, &options.rounds().to_string()])
        .args([options.window().as_secs_f64().to_string(), tables.to_string()])
        .env("AWS_ACCESS_KEY_ID", &launch.credentials.access)
        .env("AWS_SECRET_ACCESS_KEY", &launch.credentials.secret)
        .env("AWS_REGION", "us-east-1")
        .env("AWS_EC2_METADATA_DISABLED", "true");
    let status = command::lines(&mut java, LIMIT, |line| {
        println!("{line}");
        if let [row, column, rate] = Vec::from_iter(line.split('\t'))[..]
            && let Ok(rate) = rate.parse()
        {
            table.add(row, column, rate);
        }
    })?;
    ensure!(status.success(), "the benchmark ended with {status}");
    page::publish_own(
        options,
        &table.with_ratios().text("Operations a second"),
        &format!("Medians of {} turns.", options.rounds()),
    )?;
    Ok(Verdict::of(true))
}
