//! The steps of a run: check the cluster, delete leftovers, probe, send S3 load, and clean up.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;

use crate::bucket::{self, KEY_PREFIX, Owner};
use crate::cluster::Cluster;
use crate::failure::{Abort, Failure};
use crate::pattern::{DATA_BYTES_MIN, DataSet, Pattern};
use crate::probe::{self, Probe, network};
use crate::progress::{Output, Progress};
use crate::report::{MeasuredPass, Method, Report};
use crate::workload::{self, Generator};
use crate::{limit, units};

/// Nodes report CPU time in steps of 10 ms, which is too coarse for a shorter pass.
const CPU_MEASURABLE_SECONDS: f64 = 0.5;

#[derive(Default)]
pub struct Plan {
    pub probes_drives: bool,
    pub probes_network: bool,
    /// Object sizes in bytes; empty for no S3 workloads.
    pub sizes: Vec<u64>,
    pub patterns: Vec<Pattern>,
    /// The size of each pattern's data set.
    pub data_bytes: u64,
    pub connections: usize,
    /// Of each step, except the passes of a pattern.
    pub duration: Duration,
}

/// The process that generates the load.
pub(crate) struct Runner<'a> {
    /// A node has its own signal handlers, and reports its own CPU time.
    pub(crate) is_node: bool,
    pub(crate) output: Output<'a>,
    pub(crate) is_interrupted: Arc<AtomicBool>,
}

impl Runner<'_> {
    fn check_interruption(&self) -> Result<()> {
        ensure!(!self.is_interrupted.load(Ordering::Relaxed), Abort::Interrupted);
        Ok(())
    }
}

/// Measures the cluster. After a failure, `report` holds the results of the completed steps.
pub fn run(
    cluster: Cluster,
    plan: &Plan,
    shows_progress: bool,
    report: &mut Report,
) -> Result<(), Failure> {
    let output = if shows_progress { Output::StandardError } else { Output::Hidden };
    measure(
        cluster,
        plan,
        Runner { is_node: false, output, is_interrupted: Arc::default() },
        report,
    )
}

pub(crate) fn measure(
    mut cluster: Cluster,
    plan: &Plan,
    runner: Runner<'_>,
    report: &mut Report,
) -> Result<(), Failure> {
    let others = connect(&mut cluster)?;
    report.connections = plan.connections;
    match cluster.layout(plan.connections) {
        Ok(layout) => report.cluster = Some(layout),
        Err(error) if plan.probes_drives || plan.probes_network => {
            return Err(Failure::of_admin("cannot use the cluster's probes", &error));
        }
        Err(error) => report.notes.push(format!("CPU time and limits are unknown: {error:#}.")),
    }
    let has_peers = report.cluster.as_ref().is_some_and(|layout| 1 < layout.nodes);
    let probes = [
        plan.probes_drives,
        plan.probes_network && !runner.is_node,
        plan.probes_network && has_peers,
    ];
    let s3_steps = 3 * plan.sizes.len()
        + plan.patterns.iter().map(|pattern| pattern.passes().len() + 1).sum::<usize>();
    let steps = probes.into_iter().map(usize::from).sum::<usize>() + s3_steps;
    let progress = Progress::new(runner.output, steps);
    let owner = Owner::this_run().map_err(|error| Failure {
        what: "cannot identify this process".to_owned(),
        cause: format!("{error:#}"),
        remedy: "mount /proc",
    })?;
    let mut run = Run { cluster: &cluster, plan, runner, owner, progress, report };
    run.delete_leftovers(&others);
    run.probe(has_peers).map_err(|error| Failure::of_admin("a probe failed", &error))?;
    if s3_steps == 0 { Ok(()) } else { run.measure_s3() }
}

/// Deletes the buckets of all other runs, whether or not they have ended. Returns their number.
pub fn clean(mut cluster: Cluster) -> Result<usize, Failure> {
    let owners = connect(&mut cluster)?;
    // One bucket's failure does not spare the others.
    owners.iter().map(|owner| delete(&cluster, owner)).fold(Ok(()), Result::and)?;
    Ok(owners.len())
}

/// Returns the runs that have a bucket in the cluster.
fn connect(cluster: &mut Cluster) -> Result<Vec<Owner>, Failure> {
    let buckets = cluster.connect().and_then(|()| cluster.buckets());
    let buckets =
        buckets.map_err(|error| Failure::of_s3("cannot connect to the cluster", &error))?;
    Ok(buckets.iter().filter_map(|bucket| Owner::of(bucket)).collect())
}

fn delete(cluster: &Cluster, owner: &Owner) -> Result<(), Failure> {
    let what = format!("cannot delete the test bucket {}; --clean tries again", owner.bucket());
    bucket::delete(cluster, owner).map_err(|error| Failure::of_s3(&what, &error))
}

struct Run<'a> {
    cluster: &'a Cluster,
    plan: &'a Plan,
    runner: Runner<'a>,
    owner: Owner,
    progress: Progress<'a>,
    report: &'a mut Report,
}

impl Run<'_> {
    fn delete_leftovers(&mut self, others: &[Owner]) {
        for other in others {
            let name = other.bucket();
            if !other.has_ended(&self.owner) {
                self.report
                    .notes
                    .push(format!("Another run may be using {name}. If not, --clean deletes it."));
                continue;
            }
            self.progress.say(&format!("Deleting {name}, which an earlier run left behind"));
            if let Err(error) = bucket::delete(self.cluster, other) {
                self.report.notes.push(format!("The bucket {name} was not deleted: {error:#}."));
            }
        }
    }

    fn probe(&mut self, has_peers: bool) -> Result<()> {
        let Self { cluster, plan, runner, progress, report, .. } = self;
        let duration = plan.duration.min(probe::DURATION_MAX);
        if plan.probes_drives {
            report.drives = progress.step("Drives", |_| cluster.probe(Probe::Drives(duration)))?;
        }
        runner.check_interruption()?;
        if plan.probes_network && has_peers {
            report.node_network = progress
                .step("Network between nodes", |_| cluster.probe(Probe::Network(duration)))?;
        }
        if plan.probes_network && !runner.is_node {
            report.client_network = progress.step("Network to this client", |_| {
                network::measure(&cluster.addresses, &cluster.access, duration)
            });
        }
        Ok(())
    }

    fn measure_s3(&mut self) -> Result<(), Failure> {
        // Up to here a signal may end the process, because the probes leave nothing behind.
        let Runner { is_node, is_interrupted, .. } = &self.runner;
        let caught = if *is_node { Ok(()) } else { catch_signals(is_interrupted) };
        caught
            .and_then(|()| self.runner.check_interruption())
            .and_then(|()| bucket::create(self.cluster, &self.owner))
            .map_err(|error| Failure::of_s3("cannot create a test bucket", &error))?;
        let measured = self.run_workloads();
        if let Err(error) = &measured {
            self.progress.say(&format!("Deleting the test bucket ({error:#})"));
        }
        delete(self.cluster, &self.owner)?;
        measured.map_err(|error| Failure::of_s3("the S3 workloads did not finish", &error))?;
        self.note_caveats();
        Ok(())
    }

    fn run_workloads(&mut self) -> Result<()> {
        let Self { cluster, plan, .. } = *self;
        bucket::check(cluster, &self.owner)?;
        let is_interrupted = Arc::clone(&self.runner.is_interrupted);
        let generator = Generator {
            cluster,
            bucket: self.owner.bucket(),
            connections: plan.connections,
            duration: plan.duration,
            has_probes: self.report.cluster.is_some(),
            is_interrupted: &is_interrupted,
        };
        for &size in &plan.sizes {
            self.run_size(&generator, size)?;
            self.delete_objects()?;
        }
        for &pattern in &plan.patterns {
            self.run_pattern(&generator, pattern)?;
            self.delete_objects()?;
        }
        Ok(())
    }

    fn run_size(&mut self, generator: &Generator<'_>, size: u64) -> Result<()> {
        let Self { plan, runner, progress, report, .. } = self;
        let mut keys = workload::key_count(size, plan.connections, report.cluster.as_ref())
            .with_context(|| units::size(size))?;
        for method in [Method::Put, Method::Get] {
            let title = format!("{} {}", method.name(), units::size(size));
            let measured =
                progress.step(&title, |started| generator.run(method, size, keys, started));
            let (mut workload, mut cpu) = measured.context(title)?;
            cpu.client.take_if(|_| runner.is_node);
            // GET reads only the keys that PUT has reached.
            keys = keys.min(workload.requests);
            workload.limits = limit::of(&workload, &cpu, report);
            report.workloads.push(workload);
        }
        Ok(())
    }

    fn run_pattern(&mut self, generator: &Generator<'_>, pattern: Pattern) -> Result<()> {
        let Self { plan, progress, report, .. } = self;
        let data_bytes = plan.data_bytes.min(workload::allowed_bytes(report.cluster.as_ref()));
        ensure!(DATA_BYTES_MIN <= data_bytes, Abort::NoSpaceForPattern);
        if data_bytes < plan.data_bytes {
            report.notes.push(format!(
                "{} was limited to {} MiB, a tenth of the free space.",
                pattern.passes()[0].title,
                data_bytes >> 20
            ));
        }
        let shape = pattern.shape(data_bytes, plan.connections);
        let data = DataSet::new(&generator.bucket, KEY_PREFIX, shape);
        for &pass in pattern.passes() {
            let measured =
                progress.step(pass.title, |started| generator.run_pass(&data, pass, started));
            let (mut workload, cpu) = measured.context(pass.title)?;
            if workload.seconds < CPU_MEASURABLE_SECONDS {
                workload.server_cpu_seconds = None;
            } else {
                workload.limits = limit::of(&workload, &cpu, report);
            }
            report.patterns.push(MeasuredPass { pattern, objects: shape.objects, pass, workload });
        }
        Ok(())
    }

    fn delete_objects(&mut self) -> Result<()> {
        let Self { cluster, owner, progress, .. } = self;
        progress.step("Deleting the test objects", |_| bucket::delete_objects(cluster, owner))
    }

    fn note_caveats(&mut self) {
        let Some(layout) = &self.report.cluster else { return };
        let (used, all) = (layout.entry_nodes.len(), layout.nodes);
        if self.runner.is_node {
            self.report.notes.push(format!(
                "{} generated the load, which counts towards its CPU time and network use. For the \
                 cluster's full speed, run `basalt bench` on another machine.",
                self.cluster.addresses[0]
            ));
        } else if used < all {
            self.report.notes.push(format!(
                "Requests went to {used} of {all} nodes. Give every node's URL to use them all."
            ));
        }
        if !self.report.has_all_probes(self.plan.probes_network) {
            self.report.notes.push(
                "The limits leave out the drive and network figures that were not measured."
                    .to_owned(),
            );
        }
    }
}

/// The first signal sets the flag, and the second one ends the process.
fn catch_signals(is_interrupted: &Arc<AtomicBool>) -> Result<()> {
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        flag::register_conditional_default(signal, Arc::clone(is_interrupted))?;
        flag::register(signal, Arc::clone(is_interrupted))?;
    }
    Ok(())
}
