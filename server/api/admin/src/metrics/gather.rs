//! Collects counters and traces from all cores. Each core owns its data and answers queries by
//! message, so cores share nothing between queries.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::runner::WorkerStatus;
use basalt_engine::runtime::core_queue::{CoreReceiver, Outbox, outbox};
use basalt_engine::runtime::{CoreId, CoreRuntime};
use basalt_engine::seam::{Clock, Moment, Spawn};
use basalt_iam::identity::{SessionFilter, SessionList};
use basalt_net::wire::message::{EventStreamFilter, TraceStreamFilter};
use basalt_s3::stats::Counts;
use futures_channel::mpsc;
use futures_util::StreamExt;

use super::background::Background;
use crate::status::activity::ServiceStatus;

/// Words that may wait for one core; more senders wait for room.
const QUEUE_WORDS: usize = 64;
/// How long all cores may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A query or reply between cores.
pub enum CollectorMessage {
    Ask { from: CoreId, ticket: u64, question: CoreQuery },
    Answer { ticket: u64, known: CoreReport },
}

#[derive(Clone)]
pub enum CoreQuery {
    Counts,
    Workers,
    Services,
    Background {
        wants_scan: bool,
    },
    /// The requests that have ended in a span of time, its end included.
    Traces {
        wanted: TraceStreamFilter,
        after: Moment,
        until: Moment,
    },
    /// The events of such a span.
    Events {
        awaited: EventStreamFilter,
        after: Moment,
        until: Moment,
    },
    /// The temporary credentials that the core has issued.
    Sessions(SessionFilter),
    /// Has requests of S3 wait, or go on.
    Freeze(bool),
    /// Only whether the core answers.
    Pulse,
}

/// A core's reply to a query.
pub enum CoreReport {
    Counts(Box<Counts>),
    Background(Box<Background>),
    Lines(Vec<(Moment, String)>),
    Workers(Vec<WorkerStatus>),
    Services(Box<ServiceStatus>),
    Sessions(SessionList),
    Done,
}

pub fn queues(cores: u16) -> (Outbox<CollectorMessage>, Vec<CoreReceiver<CollectorMessage>>) {
    outbox(cores, QUEUE_WORDS)
}

/// One core's handle for sending and answering queries.
#[derive(Clone)]
pub struct CoreCollector {
    shared: Rc<Shared>,
}

struct Shared {
    runtime: CoreRuntime,
    words: Outbox<CollectorMessage>,
    cores: u16,
    open: RefCell<PendingQueries>,
}

/// This core's queries that still await replies.
#[derive(Default)]
struct PendingQueries {
    last_ticket: u64,
    waiting: BTreeMap<u64, mpsc::UnboundedSender<CoreReport>>,
}

impl CoreCollector {
    pub fn new(runtime: &CoreRuntime, words: Outbox<CollectorMessage>, cores: u16) -> Self {
        let (runtime, open) = (runtime.clone(), RefCell::default());
        Self { shared: Rc::new(Shared { runtime, words, cores, open }) }
    }

    pub fn runtime(&self) -> &CoreRuntime {
        &self.shared.runtime
    }

    /// From now on this core answers, with what `know` gives.
    pub fn attach(
        &self,
        inlet: CoreReceiver<CollectorMessage>,
        know: impl Fn(CoreQuery) -> CoreReport + 'static,
    ) {
        let shared = Rc::clone(&self.shared);
        inlet.attach(&self.shared.runtime, move |word| match word {
            CollectorMessage::Ask { from, ticket, question } => {
                shared.send(from, CollectorMessage::Answer { ticket, known: know(question) });
            }
            CollectorMessage::Answer { ticket, known } => {
                // The query may have been cancelled.
                if let Some(waiting) = shared.open.borrow().waiting.get(&ticket) {
                    let _ = waiting.unbounded_send(known);
                }
            }
        });
    }

    /// The sum over all cores; `None` where one of them does not answer, as when the node stops.
    pub async fn sum(&self) -> Option<Counts> {
        let mut sum = Counts::default();
        for known in self.ask_all(CoreQuery::Counts).await? {
            if let CoreReport::Counts(counts) = known {
                sum.add(&counts);
            }
        }
        Some(sum)
    }

    /// Of all cores; `None` as above.
    pub(crate) async fn background(&self, wants_scan: bool) -> Option<Background> {
        let mut all = Background::default();
        for known in self.ask_all(CoreQuery::Background { wants_scan }).await? {
            if let CoreReport::Background(of_core) = known {
                all.add(*of_core);
            }
        }
        Some(all)
    }

    /// The workers of all cores, by name and scope; `None` if a core does not answer.
    pub(crate) async fn workers(&self) -> Option<Vec<WorkerStatus>> {
        let mut all = Vec::new();
        for report in self.ask_all(CoreQuery::Workers).await? {
            if let CoreReport::Workers(workers) = report {
                all.extend(workers);
            }
        }
        all.sort_by_key(|worker| (worker.name, worker.scope));
        Some(all)
    }

    /// The traces or events of all cores, in the order in which they came; `None` as above.
    pub async fn lines(&self, question: CoreQuery) -> Option<String> {
        let mut lines = Vec::new();
        for known in self.ask_all(question).await? {
            if let CoreReport::Lines(seen) = known {
                lines.extend(seen);
            }
        }
        lines.sort_by_key(|(at, _)| *at);
        Some(lines.into_iter().map(|(_, line)| line).collect())
    }

    /// `None` where a core does not answer, as when the node stops.
    pub async fn ask_all(&self, question: CoreQuery) -> Option<Vec<CoreReport>> {
        let (sender, answers) = mpsc::unbounded();
        let ticket = self.shared.open.borrow_mut().issue(sender);
        let from = self.shared.runtime.core();
        for core in 0..self.shared.cores {
            let question = question.clone();
            self.shared.send(CoreId(core), CollectorMessage::Ask { from, ticket, question });
        }
        let answers = answers.take(usize::from(self.shared.cores)).collect();
        let answers = self.shared.runtime.timeout(TIMEOUT, answers).await;
        self.shared.open.borrow_mut().waiting.remove(&ticket);
        answers
    }
}

impl Shared {
    fn send(&self, core: CoreId, word: CollectorMessage) {
        let (runtime, words) = (self.runtime.clone(), self.words.clone());
        self.runtime.spawn(async move { words.post_or_wait(&runtime, core, word).await });
    }
}

impl PendingQueries {
    fn issue(&mut self, sender: mpsc::UnboundedSender<CoreReport>) -> u64 {
        // Those whose clients left while they were asked.
        self.waiting.retain(|_, waiting| !waiting.is_closed());
        self.last_ticket += 1;
        self.waiting.insert(self.last_ticket, sender);
        self.last_ticket
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};
    use std::sync::{Arc, Mutex};

    use basalt_engine::runtime::{Options, start};

    use super::*;

    #[test]
    fn every_core_can_collect_reports_from_all_cores() {
        const CORES: u16 = 2;
        let asking = Arc::new(AtomicU16::new(CORES));
        let (words, inlets) = queues(CORES);
        let inlets = Arc::new(Mutex::new(inlets.into_iter().map(Some).collect::<Vec<_>>()));
        let running = start(&Options::new(CORES, 1 << 20), move |runtime| {
            let (words, inlets) = (words.clone(), Arc::clone(&inlets));
            let asking = Arc::clone(&asking);
            async move {
                let core = runtime.core();
                let inlet = inlets.lock().expect("nobody panicked")[usize::from(core.0)].take();
                let collector = CoreCollector::new(&runtime, words, CORES);
                collector.attach(inlet.expect("each core starts once"), move |of| match of {
                    CoreQuery::Counts => CoreReport::Counts(Box::new(Counts {
                        received_bytes: 1 + u64::from(core.0),
                        ..Counts::default()
                    })),
                    // The later the core, the earlier its request.
                    CoreQuery::Traces { until, .. } | CoreQuery::Events { until, .. } => {
                        let ended = Moment(until.0 - u64::from(core.0));
                        CoreReport::Lines(vec![(ended, core.0.to_string())])
                    }
                    CoreQuery::Background { .. }
                    | CoreQuery::Freeze(_)
                    | CoreQuery::Workers
                    | CoreQuery::Services
                    | CoreQuery::Sessions(_)
                    | CoreQuery::Pulse => CoreReport::Done,
                });
                let wanted = TraceStreamFilter {
                    s3: true,
                    internal: true,
                    only_failed: false,
                    nanos_min: 0,
                };
                for _ in 0..100 {
                    assert_eq!(collector.sum().await.expect("all answer").received_bytes, 3);
                    let traces = collector
                        .lines(CoreQuery::Traces { wanted, after: Moment(0), until: runtime.now() })
                        .await;
                    assert_eq!(traces.as_deref(), Some("10"));
                }
                assert!(collector.shared.open.borrow().waiting.is_empty());
                // A core that leaves does not answer any more.
                asking.fetch_sub(1, Ordering::AcqRel);
                let deadline = runtime.now().plus(2 * TIMEOUT);
                while asking.load(Ordering::Acquire) > 0 {
                    assert!(runtime.now() < deadline, "the other core is done as well");
                    runtime.sleep(Duration::from_millis(1)).await;
                }
            }
        });
        running.expect("cores start").join().expect("all were answered");
    }
}
