//! Text descriptions of steps. They are recorded only for a run that led to a violation.

use std::fmt::Write;
use std::rc::Rc;

use basalt_engine::request::{Reply, Request};
use basalt_net::reader::Head;
use basalt_net::update::Outcome;

use super::delivery::Event;
use super::interner::Interner;
use super::message::shown;
use super::world::World;

#[derive(Clone, Default)]
pub(crate) struct Trace(Option<Box<TraceDetails>>);

#[derive(Clone, Default)]
struct TraceDetails {
    client: Option<usize>,
    at: Vec<Handled>,
    deadline: bool,
    did: Vec<Did>,
}

/// A drive, the events that it handled first, and its reply.
type Handled = (usize, Rc<Vec<Event>>, Option<Rc<Reply>>);

/// What a client did.
#[derive(Clone)]
pub(crate) enum Did {
    Sends(Rc<Request>),
    Finds(Option<Head>),
    Comes(Outcome),
    Says(&'static str),
}

impl Trace {
    pub(crate) fn of(wanted: bool, client: Option<usize>) -> Self {
        Self(wanted.then(|| Box::new(TraceDetails { client, ..TraceDetails::default() })))
    }

    pub(crate) fn at(&mut self, drive: usize, first: &Rc<Vec<Event>>, answer: Option<Rc<Reply>>) {
        if let Some(details) = &mut self.0 {
            details.at.push((drive, first.clone(), answer));
        }
    }

    pub(crate) fn did(&mut self, what: impl FnOnce() -> Did) {
        if let Some(details) = &mut self.0 {
            details.did.push(what());
        }
    }

    pub(crate) fn with_deadline(mut self) -> Self {
        if let Some(details) = &mut self.0 {
            details.deadline = true;
        }
        self
    }

    /// The step in words, and what the drives know after it.
    pub(crate) fn describe(&self, interner: &Interner<'_>, world: &World) -> String {
        let Some(details) = &self.0 else { return String::new() };
        let mut out = match details.client {
            Some(client) => format!("client {client}"),
            None => "unheard".to_owned(),
        };
        let shown_of = |request: u32| shown(&interner.requested(request));
        for (drive, first, answer) in &details.at {
            let _ = write!(out, "; drive {drive}");
            for event in &**first {
                let _ = match event {
                    Event::Asked { client, request } => {
                        write!(out, " first {} of client {client},", shown_of(*request))
                    }
                    Event::Stale { request } => write!(out, " first late {},", shown_of(*request)),
                    Event::Fault(fault) => write!(out, " first {fault:?},"),
                };
            }
            if let Some(answer) = answer {
                let _ = write!(out, " answers {answer:?}");
            }
        }
        if details.deadline {
            out.push_str("; waits no longer");
        }
        for did in &details.did {
            let _ = match did {
                Did::Sends(request) => write!(out, "; sends {}", shown(request)),
                Did::Finds(head) => write!(out, "; finds {head:?}"),
                Did::Comes(outcome) => write!(out, "; comes to {outcome:?}"),
                Did::Says(what) => write!(out, "; {what}"),
            };
        }
        if let Some(client) = details.client {
            let kept = interner.kept(world.clients[client]);
            let _ = write!(out, "; {}", kept.client.doing());
        }
        let _ = write!(out, "\n      decided {:?}", world.decided.all().collect::<Vec<_>>());
        for drive in world.drives() {
            let place = interner.drive(world.drives[drive].place);
            let (epoch, digest) = (place.drive.epoch.0, place.drive.digest());
            let _ = write!(out, "\n      drive {drive} e{epoch}: {:?}", digest.slots);
        }
        out
    }
}
