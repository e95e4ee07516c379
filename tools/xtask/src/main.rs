//! The project's development tool. `cargo xtask --help` lists its tasks.
//!
//! It drives the server from outside only: command line, S3, health endpoints, log lines, signals.
//! So it can test any server with a compatible command line. Of the project's crates it uses only
//! `basalt-bench`, for the S3 client and the load generator.
#![expect(clippy::print_stdout, reason = "a tool for the terminal: its output is its product")]
#![expect(
    clippy::disallowed_methods,
    reason = "the tool measures real time and runs real threads against a real process; nothing in \
              it is replayed by the simulator"
)]

mod authority;
mod bench;
mod chaos;
mod ci;
mod clients;
mod command;
mod console;
mod dashboards;
mod fleet;
mod fuzz;
mod images;
mod lint;
mod load;
mod package;
mod proc;
mod random;
mod server;
mod sim;
mod slow;
mod soak;
mod upgrade;
mod verdict;
mod volume;
mod without_io_uring;
mod workspace;

use std::process::ExitCode;

use basalt_s3_client as s3;
use clap::{Parser, Subcommand};

use workspace::Build;

#[derive(Parser)]
#[command(name = "cargo xtask", about = "The one tool of the project", version)]
struct Cli {
    #[command(subcommand)]
    task: Task,
    /// Use the optimised build, as `bench`, `soak` and `sim` with several seeds always do
    #[arg(long, global = true)]
    optimised: bool,
}

#[derive(Subcommand)]
enum Task {
    /// Install what the tests need, and run the linters and tests
    Ci(ci::Options),
    /// Lint the scripts, and check the dependencies of the packages
    Lint,
    /// Run real S3 clients against a server of its own, or against a running one
    Clients(clients::Options),
    /// Run the manual's nginx and HAProxy configurations in front of a cluster
    Proxies(clients::proxies::Options),
    /// Run the manual's recovery procedures as written, and check that each has a test
    Runbooks(clients::runbooks::Options),
    /// Compare a takeover, and replication in both directions, with real releases of MinIO
    Minio(clients::minio::Options),
    /// Run generated commands through the client and MinIO's mc, and compare what they leave
    ClientCompare(clients::compare::Options),
    /// Build the container images, and run MinIO set-ups and the chart on them; needs root
    Containers(clients::containers::Options),
    /// Check and build the pages of the console, and use them in a headless Chromium
    Console(console::Options),
    /// Lose drives and kill the server under load; nothing acknowledged may be lost
    Chaos(chaos::Options),
    /// Run a nearly full cluster for an hour with slow clients, partitions and kills; needs root
    Soak(soak::Options),
    /// Replace nodes of the released server by this one under load; no request may fail
    Upgrade(upgrade::Options),
    /// Have Prometheus evaluate dashboards and alerts against nodes under load
    Dashboards(dashboards::Options),
    /// Fuzz the server's parsers and policy evaluator
    Fuzz(fuzz::Options),
    /// Run many seeds of the simulation, on all cores
    Sim(sim::Options),
    /// Create drive images with a released server, which later releases must read
    Images(images::Options),
    /// Measure throughput, latency and server CPU, compared with the raw volume
    Bench(Box<bench::Options>),
    /// Make the Debian package, the rpm and archives, with checksums and the list of dependencies
    Package(package::Options),
    /// Make all files of a release: the packages, the chart and the images; needs root
    Release(package::release::Options),
    /// Run a command under a seccomp filter that forbids io_uring, as in a container
    WithoutIoUring(without_io_uring::Options),
}

fn main() -> ExitCode {
    let Cli { task, optimised } = Cli::parse();
    let needs_optimised = optimised
        || matches!(task, Task::Bench(_) | Task::Soak(_))
        || matches!(&task, Task::Sim(options) if !options.is_replay());
    let outcome = match task {
        _ if needs_optimised && Build::current() != Build::Optimised => {
            Err(Build::Optimised.run_again())
        }
        Task::Ci(options) => ci::run(&options),
        Task::Lint => lint::run(),
        Task::Clients(options) => clients::run(&options),
        Task::Proxies(options) => clients::proxies::run(&options),
        Task::Runbooks(options) => clients::runbooks::run(&options),
        Task::Minio(options) => clients::minio::run(&options),
        Task::ClientCompare(options) => clients::compare::run(&options),
        Task::Containers(options) => clients::containers::run(&options),
        Task::Console(options) => console::run(&options),
        Task::Chaos(options) => chaos::run(&options),
        Task::Soak(options) => soak::run(&options),
        Task::Upgrade(options) => upgrade::run(&options),
        Task::Dashboards(options) => dashboards::run(&options),
        Task::Fuzz(options) => fuzz::run(&options),
        Task::Sim(options) => sim::run(&options),
        Task::Images(options) => images::run(&options),
        Task::Bench(options) => bench::run(&options),
        Task::Package(options) => package::run(&options),
        Task::Release(options) => package::release::run(&options),
        Task::WithoutIoUring(options) => without_io_uring::run(&options),
    };
    match outcome {
        Ok(verdict) if verdict.is_success() => ExitCode::SUCCESS,
        Ok(_) => ExitCode::FAILURE,
        Err(error) => {
            println!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}
