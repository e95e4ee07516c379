//! The possible events at one drive before and while it handles a request.
//!
//! In an [`Outcome`], the drive handles some of its other in-flight requests in some order, then
//! the request itself. An order is omitted if an earlier request could equally be handled
//! afterwards, with the same replies and drive state. That request is deferred, and later steps
//! cover the cases where it matters.
//!
//! A request may arrive twice. A duplicate of a handled request usually has no effect
//! (`Drive::is_spent`); if it could have one, the request stays in flight.

use std::rc::Rc;

use super::drive::{Drive, Fault};
use super::interner::{Interner, Number};
use super::message::{Seen, hash_of};

/// A request in flight to a drive, or a fault that may hit it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Event {
    /// A request whose reply a client awaits.
    Asked {
        client: u8,
        request: Number,
    },
    /// A request whose reply no client awaits any more.
    Stale {
        request: Number,
    },
    Fault(Fault),
}

impl Event {
    pub(crate) fn request(self) -> Option<Number> {
        match self {
            Self::Asked { request, .. } | Self::Stale { request } => Some(request),
            Self::Fault(_) => None,
        }
    }
}

pub(crate) struct Outcome {
    pub(crate) place: Number,
    /// The events that were handled before the request.
    pub(crate) first: Rc<Vec<Event>>,
    /// The answers to clients' requests that were handled first.
    pub(crate) answers: Vec<(u8, Number)>,
    /// The reply to the request itself, if a client awaits it.
    pub(crate) own: Option<Number>,
    /// The requests still in flight whose replies no client awaits.
    pub(crate) stale: Number,
    pub(crate) violation: Option<&'static str>,
}

struct Search<'a> {
    interner: &'a Interner<'a>,
    start: &'a Drive,
    first: &'a [Event],
    own: &'a Event,
    seen: Seen,
    outcomes: Vec<Outcome>,
}

/// The result of applying a sequence of events to a drive.
#[derive(Clone)]
pub(crate) struct Handled {
    pub(crate) drive: Drive,
    /// The reply to each event, in order. `None` if no client awaits it.
    pub(crate) answers: Vec<Option<Number>>,
    pub(crate) violation: Option<String>,
}

/// The outcomes of `own` at drive `place`, where any of the events in `first` may precede it.
pub(crate) fn search(
    interner: &Interner<'_>,
    place: Number,
    first: &[Event],
    own: &Event,
) -> Vec<Outcome> {
    let place = interner.drive(place);
    let (seen, outcomes, start) = (Seen::default(), Vec::new(), &place.drive);
    let mut search = Search { interner, start, first, own, seen, outcomes };
    search.extend(&mut Vec::new(), &Handled::nothing(start.clone()));
    search.outcomes
}

impl Handled {
    pub(crate) fn nothing(drive: Drive) -> Self {
        Self { drive, answers: Vec::new(), violation: None }
    }

    pub(crate) fn then(mut self, interner: &Interner<'_>, event: Event) -> Self {
        let before = self.drive.clone();
        let answered = match event {
            Event::Asked { request, .. } => {
                let reply = self.drive.answer(interner.rules, &interner.requested(request));
                Some(interner.answer(reply))
            }
            Event::Stale { request } => {
                self.drive.answer(interner.rules, &interner.requested(request));
                None
            }
            Event::Fault(fault) => {
                self.drive.suffer(interner.rules, fault);
                None
            }
        };
        self.answers.push(answered);
        if !matches!(event, Event::Fault(Fault::Damage | Fault::Wipe | Fault::Return)) {
            self.violation = self.violation.take().or_else(|| before.went_back(&self.drive));
        }
        self
    }
}

impl Search<'_> {
    fn extend(&mut self, order: &mut Vec<usize>, so_far: &Handled) {
        let done = so_far.clone().then(self.interner, *self.own);
        if !self.is_put_off_better(order, &done) {
            self.note(order, done);
        }
        for next in 0..self.first.len() {
            if order.contains(&next) {
                continue;
            }
            let after = so_far.clone().then(self.interner, self.first[next]);
            let silent = !matches!(self.first[next], Event::Asked { .. });
            if silent && after.drive == so_far.drive {
                continue;
            }
            order.push(next);
            self.extend(order, &after);
            order.pop();
        }
    }

    /// Whether one of the earlier events could equally be handled after `own`.
    fn is_put_off_better(&self, order: &[usize], done: &Handled) -> bool {
        (0..order.len()).any(|at| {
            let mut later = Handled::nothing(self.start.clone());
            let others = order.iter().enumerate().filter(|(other, _)| *other != at);
            for (_, event) in others {
                later = later.then(self.interner, self.first[*event]);
            }
            later = later.then(self.interner, *self.own).then(self.interner, self.first[order[at]]);
            let put_off = later.answers.pop().expect("one for each event");
            later.answers.insert(at, put_off);
            later.drive == done.drive && later.answers == done.answers
        })
    }

    fn note(&mut self, order: &[usize], mut done: Handled) {
        let own = done.answers.pop().expect("one for each event");
        let first: Vec<Event> = order.iter().map(|event| self.first[*event]).collect();
        let answered = first.iter().zip(done.answers).filter_map(|(event, answered)| match event {
            Event::Asked { client, .. } => Some((*client, answered?)),
            _ => None,
        });
        let mut answers: Vec<(u8, Number)> = answered.collect();
        answers.sort_unstable_by_key(|(client, _)| *client);
        let mut used: Vec<usize> = order.to_vec();
        used.sort_unstable();
        let place = self.interner.place(done.drive);
        // A handled request may arrive again, and the others stay in flight.
        let handled = first.iter().chain([self.own]).copied();
        let others =
            self.first.iter().copied().filter(|event| matches!(event, Event::Stale { .. }));
        let left = handled.chain(others).filter_map(Event::request);
        let left = left.filter(|request| !self.interner.is_spent(place, *request));
        let stale = self.interner.stale(left.collect());
        if self.seen.insert(hash_of((place, &used, &answers, own, stale))) {
            let violation = done.violation.map(|what| &*what.leak());
            let first = Rc::new(first);
            self.outcomes.push(Outcome { place, first, answers, own, stale, violation });
        }
    }
}
