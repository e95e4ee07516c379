//! Delivers events to Kafka, NATS, AMQP, MQTT, Redis and PostgreSQL.
//!
//! The client libraries need tokio, so they run on one thread of their own, which starts at the first
//! call. Cores only queue calls for it and are woken with the results. Each target has one task and
//! one connection on that thread, which all cores share.

mod amqp;
mod connection;
mod event;
mod kafka;
mod mqtt;
mod nats;
mod postgres;
mod redis;
mod target;

use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::{io, thread};

use basalt_engine::runtime::{CoreRuntime, ResultSender};
use basalt_notify::attempt::Attempt;
use basalt_notify::broker::config::BrokerConfig;
use basalt_notify::broker::{BrokerCall, BrokerClient, OpenBroker, RowChange};
use basalt_transport::certificates::TrustRoots;
use bytes::Bytes;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::LocalSet;

use target::Call;

type NewTarget = (Arc<BrokerConfig>, UnboundedReceiver<Call>);

/// The brokers of a node.
#[derive(Clone)]
pub struct BrokerThread(Arc<Shared>);

struct Shared {
    trust: TrustRoots,
    /// The thread must not inherit the single CPU of the core that starts it.
    cpus: Option<CpuSet>,
    /// Locked only when the settings change.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    thread: Option<UnboundedSender<NewTarget>>,
    targets: Vec<Weak<Target>>,
}

/// A target's task ends when the last core drops this.
struct Target {
    name: String,
    config: Arc<BrokerConfig>,
    calls: UnboundedSender<Call>,
}

impl BrokerThread {
    /// Must be called on a thread that is not pinned.
    pub fn new(trust: TrustRoots) -> Self {
        Self(Arc::new(Shared {
            trust,
            cpus: sched_getaffinity(None).ok(),
            state: Mutex::default(),
        }))
    }

    pub fn on_core(&self, runtime: &CoreRuntime) -> OpenBroker {
        let (this, runtime) = (self.clone(), runtime.clone());
        Rc::new(move |name, config| {
            let target = this
                .target(name, config)
                .map_err(|error| format!("cannot start a thread: {error}"));
            Rc::new(Client { runtime: runtime.clone(), target })
        })
    }

    fn target(&self, name: &str, config: &Arc<BrokerConfig>) -> io::Result<Arc<Target>> {
        let mut state = self.0.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.targets.retain(|target| target.strong_count() > 0);
        let mut open = state.targets.iter().filter_map(Weak::upgrade);
        if let Some(target) = open.find(|target| target.name == name && target.config == *config) {
            return Ok(target);
        }
        let thread = state.thread.take().map_or_else(|| self.start_thread(), Ok)?;
        let (calls, receiver) = unbounded_channel();
        // If the thread has ended, every call reports that.
        let _ = state.thread.insert(thread).send((Arc::clone(config), receiver));
        let target = Arc::new(Target { name: name.to_owned(), config: Arc::clone(config), calls });
        state.targets.push(Arc::downgrade(&target));
        Ok(target)
    }

    fn start_thread(&self) -> io::Result<UnboundedSender<NewTarget>> {
        let (sender, mut targets) = unbounded_channel::<NewTarget>();
        let (trust, cpus) = (self.0.trust.clone(), self.0.cpus);
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().thread_name("brokers-dns").build()?;
        thread::Builder::new().name("brokers".to_owned()).spawn(move || {
            if let Some(Err(error)) = cpus.map(|cpus| sched_setaffinity(None, &cpus)) {
                tracing::debug!(%error, "the thread of the brokers shares the CPU of a core");
            }
            LocalSet::new().block_on(&runtime, async {
                while let Some((config, calls)) = targets.recv().await {
                    tokio::task::spawn_local(target::serve(config, trust.clone(), calls));
                }
            });
        })?;
        Ok(sender)
    }
}

/// Tests a target without a running node, as a delivery would use it. Blocks.
pub fn check(config: &Arc<BrokerConfig>, trust: &TrustRoots) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| error.to_string())?;
    LocalSet::new().block_on(&runtime, target::check_without_changes(config, trust))
}

struct Client {
    runtime: CoreRuntime,
    target: Result<Arc<Target>, String>,
}

impl Client {
    fn call<T: 'static>(
        &self,
        call: impl FnOnce(ResultSender<Result<T, String>>) -> Call + 'static,
    ) -> BrokerCall<T> {
        let (runtime, target) = (self.runtime.clone(), self.target.clone());
        Box::pin(async move {
            let (sender, result) = runtime.result_channel();
            drop(target?.calls.send(call(sender)));
            result.await.unwrap_or_else(|_| Err("the client of the broker has stopped".to_owned()))
        })
    }
}

impl BrokerClient for Client {
    fn check(&self) -> BrokerCall<()> {
        self.call(Call::Check)
    }

    fn publish(&self, documents: Vec<Bytes>) -> BrokerCall<Attempt> {
        self.call(|sender| Call::Publish(documents, sender))
    }

    fn ticket(&self) -> BrokerCall<i64> {
        self.call(Call::Ticket)
    }

    fn update(&self, changes: Vec<RowChange>) -> BrokerCall<Attempt> {
        self.call(|sender| Call::Update(changes, sender))
    }
}
