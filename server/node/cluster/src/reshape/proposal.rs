//! `basalt admin reshape plan` and `start`: compares the two layouts, has every node checked, and stores the plan.

use std::ops::Range;
use std::path::Path;

use basalt_config::error::CommandError;
use basalt_config::topology::Topology;
use basalt_config::topology::reshape::{LayoutChange, Layouts, PoolDrives};
use basalt_config::topology::storage_class::StorageClasses;
use basalt_config::topology::tolerance::Tolerance;
use basalt_engine::units::SetIndex;
use basalt_jobs::{Jobs, LargestPayload, PoolError, Reshape, ReshapePhase, ReshapeSide};
use basalt_store::{Error, Result};
use futures_util::future::{LocalBoxFuture, join_all};
use serde::Serialize;
use serde_json::{Value, json};

use super::node_check::NodeCheck;
use super::{CHECK_REPORT, NodeState, Reshaper, SYNC_REPORT, name_of, nodes_of};

/// The rates that the estimate assumes for each erasure set that gives up data.
const BYTES_PER_SECOND: u64 = 100 << 20;
const KEYS_PER_SECOND: u64 = 1000;
/// The steps of a decommission that do not depend on its size.
const FIXED_SECONDS: u64 = 60;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReshapeRequest {
    /// The pool's argument. It may be left out if there is only one pool.
    pub pool: Option<String>,
    pub drives: Vec<String>,
    pub set_drives: Option<usize>,
    pub classes: StorageClasses,
    /// Accepts a layout that tolerates less or gains nothing.
    pub is_forced: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Side {
    #[serde(flatten)]
    tolerance: Tolerance,
    usable_bytes: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Proposal {
    before: Side,
    after: Side,
    bytes_to_move: u64,
    keys_to_move: u64,
    estimated_seconds: u64,
    command_line: String,
    /// The value that the variable for the set size needs, if it needs one.
    set_drive_count: Option<usize>,
    #[serde(flatten)]
    findings: Findings,
    nearest_good: Option<Tolerance>,
}

#[derive(Default, Serialize)]
struct Findings {
    /// Each prevents the start.
    obstacles: Vec<String>,
    /// Each prevents a start that is not forced.
    doubts: Vec<String>,
    notes: Vec<String>,
}

fn usage(error: CommandError) -> Error {
    Error::Reshape(error.one_line())
}

pub(super) fn refusal(error: PoolError) -> Error {
    match error {
        PoolError::Store(error) => error,
        refused => Error::Reshape(refused.to_string()),
    }
}

impl Reshaper {
    /// Describes the reshape, and changes nothing.
    pub fn plan<'a>(&'a self, request: &'a ReshapeRequest) -> LocalBoxFuture<'a, Result<Value>> {
        Box::pin(async move { Ok(json!(self.propose(request).await?.0)) })
    }

    /// Stores the plan, and returns its description. Repeating the command completes an interrupted one.
    pub fn start<'a>(&'a self, request: &'a ReshapeRequest) -> LocalBoxFuture<'a, Result<Value>> {
        Box::pin(async move {
            let (proposal, plan) = self.propose(request).await?;
            let Findings { obstacles, doubts, .. } = &proposal.findings;
            if !obstacles.is_empty() {
                return Err(Error::Reshape(obstacles.join(". ")));
            } else if !doubts.is_empty() && !request.is_forced {
                let remedy = "`basalt admin reshape plan` names a better layout, and --force accepts this one";
                return Err(Error::Reshape(format!("{}. {remedy}", doubts.join(". "))));
            }
            let plan = self.store.rebalancer().begin_reshape(plan).await.map_err(refusal)?;
            let failures = self.sync_nodes(&plan).await?;
            if !failures.is_empty() {
                let remedy = "repeat the command before you restart a node";
                return Err(Error::Reshape(format!("{}; {remedy}", failures.join("; "))));
            }
            tracing::info!(
                command_line = proposal.command_line,
                "reshape planned: restart the nodes one at a time"
            );
            Ok(json!(proposal))
        })
    }

    /// Has the nodes of the old layout store the latest plan. Describes those that did not.
    pub(super) async fn sync_nodes(&self, plan: &Reshape) -> Result<Vec<String>> {
        let layouts = plan.change.layouts().map_err(usage)?;
        let sync = async |node| {
            let error = self.ask::<NodeState>(node, SYNC_REPORT).await.err()?;
            Some(format!("{} lacks the plan: {error}", name_of(node)))
        };
        Ok(join_all(nodes_of(&layouts.before).into_iter().map(sync))
            .await
            .into_iter()
            .flatten()
            .collect())
    }

    async fn propose(&self, request: &ReshapeRequest) -> Result<(Proposal, Reshape)> {
        let (rebalancer, sets) = (self.store.rebalancer(), self.store.sets());
        let current = rebalancer.reshape().await?.filter(|plan| !plan.phase.is_finished());
        let set_drives = request.set_drives.or(self.node.settings.set_drives);
        let (change, old_sets) = self.change(request, set_drives).await?;
        if current.is_some_and(|it| it.change != change || it.phase != ReshapePhase::Planned)
            || sets.has_pending() && self.node.layout.reshape().is_some()
        {
            return Err(refusal(PoolError::Reshaping));
        }
        let layouts = change.layouts().map_err(usage)?;
        let tolerance =
            |pool| Tolerance::of(&layouts.combined.pools[pool], request.classes).map_err(usage);
        let (before, after) = (tolerance(change.pool)?, tolerance(change.before.len())?);
        let mut findings = Findings::default();
        findings.compare(before, after);
        findings.obstacles.extend(self.layout_obstacle(&change, &layouts, set_drives));

        let old = ReshapeSide {
            drive_bytes: rebalancer.smallest_drive_bytes(old_sets.clone()).await,
            sets: old_sets,
            original_bytes: 0,
        };
        let (drive_bytes, can_begin) =
            self.check_nodes((&change, &old.sets), &layouts, &mut findings).await;
        let drive_bytes = drive_bytes.unwrap_or(old.drive_bytes);
        let (bytes, keys) = rebalancer.reshape_size(old.sets.clone()).await?;
        let shares_drives = !layouts.combined.shared_directories().is_empty();
        let largest = match shares_drives {
            true => Box::pin(rebalancer.largest_payload(old.sets.clone())).await?,
            false => LargestPayload::default(),
        };
        if largest.is_partial {
            findings.notes.push(
                "not every object was checked; one that was uploaded in a single request of more than 5 GiB needs room for a second copy".to_owned(),
            );
        }
        let (first, original_bytes) = (sets.count(), largest.original_bytes(drive_bytes));
        let new =
            ReshapeSide { sets: first..first + after.sets as u16, drive_bytes, original_bytes };
        let check = async |after: Tolerance, drive_bytes: u64| {
            let capacities =
                vec![drive_bytes * (after.data_drives() / after.sets) as u64; after.sets];
            rebalancer
                .check_reshape(old.sets.clone(), &capacities, shares_drives && !can_begin)
                .await
        };
        let checked = match (
            check(after, drive_bytes).await,
            check(after, drive_bytes.saturating_sub(original_bytes)).await,
        ) {
            (Ok(()), Err(PoolError::NoSpaceToReshape { .. })) => {
                Err(PoolError::NoRoomForObject { object: largest.object })
            }
            (without, with) => without.and(with),
        };
        match checked {
            Err(PoolError::Store(error)) => return Err(error),
            checked => findings.obstacles.extend(checked.err().map(|error| error.to_string())),
        }
        let mut nearest_good = after
            .nearest_good(before, request.classes)
            .filter(|_| !findings.doubts.is_empty() || after.holds_no_more_than(before));
        if let Some(nearest) = nearest_good
            && let Err(PoolError::NoSpaceToReshape { .. }) =
                check(nearest, drive_bytes.saturating_sub(original_bytes)).await
        {
            nearest_good = None;
        }
        let side = |tolerance: Tolerance, drive_bytes| Side {
            tolerance,
            usable_bytes: tolerance.data_drives() as u64 * drive_bytes,
        };
        let proposal = Proposal {
            before: side(before, old.drive_bytes),
            after: side(after, drive_bytes),
            bytes_to_move: bytes,
            keys_to_move: keys,
            estimated_seconds: FIXED_SECONDS
                + (bytes / BYTES_PER_SECOND + keys / KEYS_PER_SECOND)
                    / before.sets.min(after.sets) as u64,
            command_line: change.command_line(),
            set_drive_count: set_drives.filter(|_| !change.new.is_from_file()),
            nearest_good,
            findings,
        };
        let deployment = sets.deployment().to_string();
        Ok((
            proposal,
            Reshape {
                revision: 0,
                id: 0,
                phase: ReshapePhase::Planned,
                deployment,
                old,
                new,
                change,
            },
        ))
    }

    /// The change of the pools in use that the request describes, and the sets of the pool that it replaces.
    async fn change(
        &self,
        request: &ReshapeRequest,
        set_drives: Option<usize>,
    ) -> Result<(LayoutChange, Range<u16>)> {
        self.store.values().records().refresh_members().await?;
        let numbers = self.overview.places.pools.iter().map(|pool| pool.set_numbers());
        let pools = self.node.layout.topology.pool_drives().into_iter().zip(numbers);
        let in_use = pools.filter(|(_, sets)| self.store.sets().is_in_use(SetIndex(sets.start)));
        let (before, numbers): (Vec<PoolDrives>, Vec<Range<u16>>) = in_use.unzip();
        let pool = match &request.pool {
            Some(name) => before.iter().position(|pool| pool.argument == *name),
            None => (before.len() == 1).then_some(0),
        };
        let Some(pool) = pool else {
            if self.store.rebalancer().reshape().await?.is_some_and(|it| !it.phase.is_finished()) {
                return Err(refusal(PoolError::Reshaping));
            }
            let names = Vec::from_iter(before.iter().map(|pool| pool.argument.as_str())).join(", ");
            return Err(Error::Reshape(format!(
                "name the pool to reshape with --pool: one of {names}"
            )));
        };
        let parsed = LayoutChange::parse(
            before,
            pool,
            request.drives.clone(),
            (set_drives, self.node.settings.port),
        );
        Ok((parsed.map_err(usage)?, numbers[pool].clone()))
    }

    /// Why the nodes could not start with the new command line.
    fn layout_obstacle(
        &self,
        change: &LayoutChange,
        layouts: &Layouts,
        set_drives: Option<usize>,
    ) -> Option<String> {
        let (Layouts { before, after, .. }, settings) = (layouts, &self.node.settings);
        let others = change.before.iter().enumerate().filter(|(pool, _)| *pool != change.pool);
        let words = others.flat_map(|(_, pool)| pool.argument.split(' ')).map(str::to_owned);
        let words = Vec::from_iter(words.chain(change.words.clone()));
        let parsed = || Topology::parse(&words, set_drives, Path::new("/"), settings.port);
        let first = after.nodes.first().filter(|_| before.nodes.is_empty());
        Some(if after.has_layout_of(before) {
            "the pool already has these drives".to_owned()
        } else if !before.nodes.is_empty()
            && !before.nodes.iter().any(|node| after.nodes.contains(node))
        {
            "the new layout keeps no node; add its drives as a pool, and decommission this one"
                .to_owned()
        } else if first.is_some_and(|first| {
            first.port != settings.port || (first.scheme.name() == "https") != settings.is_secure
        }) {
            let scheme = if settings.is_secure { "https" } else { "http" };
            format!(
                "the first node of the new layout must be this one, with {scheme} and port {}",
                settings.port
            )
        } else if !change.new.is_from_file() && !parsed().is_ok_and(|it| it.has_layout_of(after)) {
            "the new command line would change the other pools; the set size applies to all, and paths must be absolute".to_owned()
        } else {
            return None;
        })
    }

    /// Returns the capacity of the smallest drive that the new pool has on the present nodes, and whether
    /// all of them can begin beside full drives.
    async fn check_nodes(
        &self,
        change: (&LayoutChange, &Range<u16>),
        layouts: &Layouts,
        findings: &mut Findings,
    ) -> (Option<u64>, bool) {
        let (name, nodes) = (format!("{CHECK_REPORT}{}", json!(change)), nodes_of(&layouts.before));
        let checks = join_all(nodes.iter().map(|node| self.ask::<NodeCheck>(*node, &name))).await;
        let (mut capacities, mut can_begin) = (Vec::new(), true);
        for (node, check) in nodes.iter().zip(checks) {
            let check = check.unwrap_or_else(|reason| NodeCheck {
                obstacles: vec![format!("it cannot be checked, because {reason}")],
                ..NodeCheck::default()
            });
            let named = |text: String| node.map_or(text.clone(), |node| format!("{node}: {text}"));
            findings.obstacles.extend(check.obstacles.into_iter().map(named));
            findings.notes.extend(check.notes.into_iter().map(named));
            capacities.extend(check.drive_bytes);
            can_begin &= check.can_begin_beside_full_drives;
        }
        if layouts.combined.nodes.len() > nodes.len() {
            findings.notes.push(
                "the figures assume that the drives of the new nodes are as large".to_owned(),
            );
        }
        (capacities.into_iter().min(), can_begin)
    }
}

impl Findings {
    fn compare(&mut self, before: Tolerance, after: Tolerance) {
        if after.tolerates_less_than(before) {
            self.doubts.push(format!(
                "the new layout tolerates less: the loss of {} drives or {} nodes, instead of {} or {}",
                after.parity, after.node_losses, before.parity, before.node_losses
            ));
        } else if after.gains_nothing_over(before) {
            self.doubts.push(
                "the new layout gains nothing: it neither holds nor tolerates more".to_owned(),
            );
        } else if after.holds_no_more_than(before) {
            self.notes
                .push("the added drives tolerate more losses, but add no capacity".to_owned());
        }
    }
}
