//! The requests that the profile for profile-guided optimisation is recorded with: the usual
//! workloads on a cluster with TLS, on one node and on one drive.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result};

use super::compare::servers::{Confinement, Running};
use super::program::Program;
use super::work::{CONNECTIONS, DELETED_AT_ONCE, Links, Setup, Verb, Work, Workload};
use crate::command;
use crate::server::Layout;

const WINDOW: Duration = Duration::from_secs(4);
/// `Head` writes the small objects, and `NodesSample` restarts the nodes, which then read from their drives.
const ON_CLUSTER: &[Work] = &[
    Work::NodesGet,
    Work::NodesRange,
    Work::Head,
    Work::NodesSample,
    Work::NodesGetSmall,
    Work::List,
    Work::NodesPut,
    Work::PutMedium,
    Work::NodesPutSmall,
];
const ON_NODE: &[Work] = &[
    Work::GetLarge,
    Work::GetRanges,
    Work::Head,
    Work::NodesSample,
    Work::GetSmall,
    Work::PutLargeSigned,
    Work::PutSmall,
];

/// An instrumented node writes its counts when it shuts down.
pub(crate) fn run(server: &Path) -> Result<()> {
    let (program, one_drive) = (Program::of(server.to_owned()), Layout { drives: 1, parity: 0 });
    for (setup, layout, works) in [
        (Setup::Nodes(Links::Tls), Layout::SIXTEEN, ON_CLUSTER),
        (Setup::Plain, Layout::SIXTEEN, ON_NODE),
        (Setup::Plain, one_drive, ON_NODE),
        (Setup::Lost(1), Layout::SIXTEEN, &[Work::GetOneLost]),
    ] {
        let folder = tempfile::tempdir_in(command::target()).context("a folder for the drives")?;
        let mut running =
            Running::start(&program, folder.path(), setup, layout, &Confinement::default())?;
        for work in works {
            let workload = Workload::new(work.case(CONNECTIONS));
            running.prepare(&workload)?;
            running.target().written.store(0, Ordering::Relaxed);
            let measured = workload.measure(running.target(), WINDOW)?;
            println!("{layout}, {setup:?}: {}", workload.case.summary(&measured));
            if matches!(work, Work::NodesPutSmall | Work::PutSmall) {
                let (target, mut client) = (running.target(), running.target().client());
                for number in 0..target.written.load(Ordering::Relaxed).div_ceil(DELETED_AT_ONCE) {
                    workload.send(Verb::Delete, &mut client, number)?;
                }
            }
        }
        running.stop()?;
    }
    Ok(())
}
