//! Random walks through configurations too large to explore: two writers, a reader, a replaced
//! drive, restarts and corruption together, on two to six drives. A walk takes the steps of
//! `single_events` until none is left.
//!
//! A seed determines one walk: the configuration, the order of proposer numbers, the weight of each
//! kind of event, and the events. In half of the walks all events are equally likely. In the
//! others, some drives and clients are slow and some events rare, which produces late requests,
//! contended ballots and drive replacements during both.
//!
//! Walks prove nothing; `explore` gives a proof for the configurations that it visits.

use super::delivery::Event;
use super::explore::{Violation, initial};
use super::interner::Interner;
use super::message::hash_of;
use super::rules::{CLIENTS_MAX, DRIVES_MAX, Rules};
use super::setups;
use super::single_events::{Happening, happenings};
use super::steps::Steps;
use super::world::World;

/// The number of consecutive walks that share one configuration and its caches.
pub(crate) const WALKS_ALIKE: u64 = 128;

/// The most events in one walk.
const EVENTS_MAX: usize = 1000;

/// The statistics of a series of walks.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Walked {
    pub(crate) walks: u64,
    pub(crate) events: usize,
}

/// Random numbers from a seed.
pub(crate) struct Draw(u64);

impl Draw {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number below `end`.
    pub(crate) fn below(&mut self, end: usize) -> usize {
        (self.next() % end as u64) as usize
    }

    pub(crate) fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }
}

/// The relative probabilities of events.
struct Weights {
    begins: u64,
    asked: u64,
    stale: u64,
    fault: u64,
    hears: u64,
    waits_no_longer: u64,
    drives: [u64; DRIVES_MAX],
    clients: [u64; CLIENTS_MAX],
}

impl Weights {
    fn draw(draw: &mut Draw) -> Self {
        let uniform = draw.below(2) == 0;
        let mut any = |of: &[u64]| if uniform { 1 } else { draw.one_of(of) };
        Self {
            begins: any(&[1, 4, 16, 256]),
            asked: any(&[4, 16, 64, 256]),
            stale: any(&[1, 4, 16, 64]),
            fault: any(&[1, 4, 16, 64]),
            hears: any(&[4, 16, 64, 256]),
            waits_no_longer: any(&[1, 1, 4, 16]),
            drives: [(); DRIVES_MAX].map(|()| any(&[1, 16, 256])),
            clients: [(); CLIENTS_MAX].map(|()| any(&[1, 16, 256])),
        }
    }

    fn of(&self, what: Happening) -> u64 {
        match what {
            Happening::Begins { client, .. } => self.begins * self.clients[client],
            Happening::At { drive, event } => {
                let kind = match event {
                    Event::Asked { client, .. } => self.asked * self.clients[usize::from(client)],
                    Event::Stale { .. } => self.stale,
                    Event::Fault(_) => self.fault,
                };
                kind * self.drives[drive]
            }
            Happening::Hears { client, .. } => self.hears * self.clients[client],
            Happening::WaitsNoLonger { client } => self.waits_no_longer * self.clients[client],
        }
    }
}

/// Runs `walks` walks from seed `first`, with `change` applied to each configuration. Stops at the
/// first violation.
pub(crate) fn walk_all(
    first: u64,
    walks: u64,
    change: impl Fn(Rules) -> Rules,
) -> (Walked, Option<(u64, Violation)>) {
    let mut walked = Walked::default();
    let mut seed = first;
    while seed < first + walks {
        let group = seed / WALKS_ALIKE;
        let rules = change(setups::everything(&mut Draw::new(hash_of(("rules", group))), group));
        let interner = Interner::new(&rules);
        while seed < first + walks && seed / WALKS_ALIKE == group {
            walked.walks += 1;
            if walk(&interner, seed, false, &mut walked).is_some() {
                let mut traced = Vec::new();
                let what = walk_traced(&interner, seed, &mut traced);
                let name = format!("D = {}, {}", rules.drives, rules.name);
                return (
                    walked,
                    Some((seed, Violation { what: format!("{name}: {what}"), steps: traced })),
                );
            }
            seed += 1;
        }
    }
    (walked, None)
}

fn walk(interner: &Interner<'_>, seed: u64, tracing: bool, walked: &mut Walked) -> Option<World> {
    let mut found = None;
    go(interner, seed, tracing, |_, _, world| {
        walked.events += 1;
        found = world.violation.is_some().then_some(*world);
    });
    found
}

fn walk_traced(interner: &Interner<'_>, seed: u64, steps: &mut Vec<String>) -> &'static str {
    let mut what = None;
    go(interner, seed, true, |interner, trace, world| {
        steps.push(trace.describe(interner, world));
        what = world.violation;
    });
    what.expect("the same walk again")
}

fn go(
    interner: &Interner<'_>,
    seed: u64,
    tracing: bool,
    mut seen: impl FnMut(&Interner<'_>, &super::trace::Trace, &World),
) {
    let mut draw = Draw::new(hash_of(("walk", seed)));
    let weights = Weights::draw(&mut draw);
    let mut steps = Steps::new(interner);
    (steps.plain, steps.forgetful, steps.tracing) = (true, true, tracing);
    let mut start = steps.begin_all(initial(interner));
    let (_, mut world) = start.swap_remove(draw.below(start.len()));
    for _ in 0..EVENTS_MAX {
        let mut all = happenings(interner, &world);
        let next = loop {
            if all.is_empty() {
                return;
            }
            let total: u64 = all.iter().map(|what| weights.of(*what)).sum();
            let mut at = draw.next() % total;
            let chosen = all.iter().position(|what| {
                let weight = weights.of(*what);
                let here = at < weight;
                at = at.saturating_sub(weight);
                here
            });
            let what = all.swap_remove(chosen.expect("below the sum"));
            let mut next = steps.happens(&world, what);
            if !next.is_empty() {
                break next.swap_remove(draw.below(next.len()));
            }
        };
        let (trace, after) = next;
        world = after;
        seen(interner, &trace, &world);
        if world.violation.is_some() {
            return;
        }
    }
}
