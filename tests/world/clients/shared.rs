//! State shared by all clients of a run: the workload, the serving nodes and the recorded history.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_config::pacing::UploadExpiry;
use bytes::Bytes;

use super::bodies::SLOW_PIECES;
use crate::history::Register;
use crate::mailbox::Hosts;
use crate::node::Node;
use crate::observer::Observer;
use crate::versions::{self, Versions};

/// What all clients share.
pub struct Shared {
    /// Each node while it is serving, by node number.
    pub nodes: RefCell<Vec<Option<Rc<Node>>>>,
    pub options: Workload,
    pub observer: Rc<Observer>,
    pub versions: Versions,
    /// How long the cluster took to converge.
    pub rest: Cell<Duration>,
    /// The number of injected faults.
    pub strikes: Cell<u64>,
    /// GETs that a read copy served.
    pub read_copy_hits: Cell<u64>,
    /// GETs during which their core took a window from another download's read.
    pub shared_reads: Cell<u64>,
    /// Acknowledged PUTs that were compressed.
    pub compressed: Cell<u64>,
    pub(super) history: RefCell<History>,
    pub(super) unknown: Cell<u64>,
    pub(super) lost: Cell<u64>,
    pub(super) judged: Cell<u64>,
}

#[derive(Clone, Debug)]
pub struct Workload {
    pub clients: usize,
    pub operations: usize,
    pub keys: usize,
    pub pause: Duration,
    /// The maximum size of a body.
    pub bytes_max: u64,
    /// The longest pause of a client between two pieces of a body. Zero disables slow clients.
    pub rest_max: Duration,
    /// Whether most bodies have the size of ML training samples and each GET is repeated, so that
    /// drives make read copies.
    pub rereads_samples: bool,
    /// The mark of the permanent buckets.
    pub training: Option<basalt_store::Training>,
    /// Whether most bodies are large and each GET is one of several at once, so that they share reads.
    pub reads_in_groups: bool,
    /// Whether most bodies are compressible. Some remain too large for one window (the buffer that
    /// a PUT encodes and writes at once) even after compression.
    pub is_compressible: bool,
    /// Whether some objects use the reduced redundancy storage class.
    pub reduced_redundancy: bool,
    /// The idle time after which nodes abort uploads. If it is set, clients abandon some uploads.
    pub upload_expiry: Option<UploadExpiry>,
    /// Whether the nodes notice the clients. Otherwise a move uses its whole budget beside them.
    pub moves_yield: bool,
    /// The relative frequency of each kind of operation.
    pub weights: Weights,
}

impl Workload {
    /// No clients: a scripted scenario sends its own requests.
    pub fn none() -> Self {
        Self {
            clients: 0,
            operations: 0,
            keys: 0,
            pause: Duration::ZERO,
            bytes_max: 0,
            rest_max: Duration::ZERO,
            rereads_samples: false,
            training: None,
            reads_in_groups: false,
            is_compressible: false,
            reduced_redundancy: false,
            upload_expiry: None,
            moves_yield: true,
            weights: Weights::default(),
        }
    }
}

impl Workload {
    /// The longest time to send a body, even if the client has stopped waiting for the response.
    pub fn body_max(&self) -> Duration {
        SLOW_PIECES * self.rest_max
    }
}

#[derive(Clone, Default, Debug)]
pub struct Weights {
    pub put: u64,
    pub put_conditional: u64,
    pub delete: u64,
    pub get: u64,
    pub head: u64,
    pub list: u64,
    pub multipart: u64,
    pub bucket: u64,
    pub versions: u64,
    pub copy_in_place: u64,
}

#[derive(Default)]
pub(super) struct History {
    pub(super) registers: BTreeMap<Name, Register>,
    pub(super) etags: BTreeMap<String, u16>,
    pub(super) bodies: Vec<Option<Vec<Sample>>>,
    pub(super) drawn: u64,
    pub operations: u64,
}

/// The number from which a body is generated, and its size in bytes.
pub(super) type Sample = (u64, u64);

/// A bucket, or a key in one.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Name {
    Bucket(usize),
    Key(usize, Bytes),
    /// A version of a key in the versioned bucket, by its id.
    Version(Bytes, String),
    /// Whether versioning is enabled on that bucket.
    Versioning,
}

impl Shared {
    pub fn new(options: Workload, nodes: usize) -> Rc<Self> {
        Rc::new(Self {
            nodes: RefCell::new(vec![None; nodes]),
            options,
            observer: Rc::default(),
            versions: Versions::default(),
            rest: Cell::new(Duration::ZERO),
            strikes: Cell::new(0),
            read_copy_hits: Cell::new(0),
            shared_reads: Cell::new(0),
            compressed: Cell::new(0),
            history: RefCell::new(History::default()),
            unknown: Cell::new(0),
            lost: Cell::new(0),
            judged: Cell::new(0),
        })
    }

    pub fn serving(&self) -> Vec<Rc<Node>> {
        self.nodes.borrow().iter().flatten().cloned().collect()
    }

    /// The drives of the nodes that serve.
    pub fn hosts(&self) -> Hosts {
        let nodes = self.serving();
        let hosts = nodes.iter().flat_map(|node| node.hosts.iter());
        Rc::new(hosts.map(|(set_position, host)| (*set_position, host.clone())).collect())
    }

    /// Writes whose outcome is not known.
    pub fn unknown(&self) -> u64 {
        self.unknown.get()
    }
    /// Versions that the cluster declared lost.
    pub fn lost(&self) -> u64 {
        self.lost.get()
    }
    /// Drive replies that were checked against the invariants.
    pub fn judged(&self) -> u64 {
        self.judged.get()
    }
    pub fn note_judged(&self, count: u64) {
        self.judged.set(count);
    }
    pub fn note_lost(&self, count: usize) {
        self.lost.set(count as u64);
    }

    /// Every register with its history.
    pub fn registers(&self) -> Vec<(Name, Register)> {
        let history = self.history.borrow();
        let registers = history.registers.iter();
        let registers = registers.map(|(name, register)| (name.clone(), register.clone()));
        let followed = registers.filter(|(name, _)| !versions::is_removed_from(name));
        followed.chain(self.versions.registers()).collect()
    }

    pub fn operations(&self) -> u64 {
        self.history.borrow().operations
    }

    pub(crate) fn value(&self, etag: &str, body: Option<Vec<Sample>>) -> u16 {
        let history = &mut *self.history.borrow_mut();
        let next = u16::try_from(history.etags.len()).expect("few values");
        let value = *history.etags.entry(etag.to_owned()).or_insert(next);
        if value == next {
            history.bodies.push(body);
        }
        value
    }

    pub(crate) fn with<T>(&self, name: &Name, work: impl FnOnce(&mut Register) -> T) -> T {
        work(self.history.borrow_mut().registers.entry(name.clone()).or_default())
    }

    pub fn keys(&self) -> Vec<Bytes> {
        let names: [&[u8]; 10] =
            [b"a", b"a/b", b"a/c", b"a/c/d", b"b", b"b\xff", b"c", b"c/", b"d", b"e"];
        let odd = names.iter().map(|name| Bytes::from_static(name));
        let more = (0..).map(|number| Bytes::from(format!("f/{}/{number}", number % 7)));
        odd.chain(more).take(self.options.keys).collect()
    }
}
