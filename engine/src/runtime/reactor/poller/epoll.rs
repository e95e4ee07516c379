//! The reactor's poller on epoll.
//!
//! mio's registrations are edge-triggered, but registering again makes the kernel check the socket's
//! present state. Every watch therefore registers its socket again, and ends as it would on io_uring.
//! A registration stays until its socket is closed, and its events are ignored while nothing waits.
//!
//! epoll rounds timeouts up to whole milliseconds.

use std::io;
use std::os::fd::RawFd;
use std::sync::Once;
use std::time::Duration;

use ahash::RandomState;
use hashbrown::HashMap;
use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Poll, Registry};
use smallvec::SmallVec;

use crate::runtime::reactor::{Interest, Token};
use crate::runtime::uring::NO_MEMORY_PAUSE;

const EVENTS_PER_CALL: usize = 256;
/// The doorbell's token. Its lower half is not a valid descriptor.
const DOORBELL: mio::Token = mio::Token(usize::MAX);

pub(in crate::runtime::reactor) struct EpollPoller {
    epoll: Poll,
    events: Events,
    /// The sockets that have watches.
    sockets: HashMap<RawFd, WatchedSocket, RandomState>,
    /// The sockets to register at the next poll.
    unregistered: Vec<RawFd>,
}

struct WatchedSocket {
    /// The descriptor, and above it a part of the first watch's token. A closed descriptor stays
    /// registered while a duplicate exists, and its events must not reach the next socket of that number.
    key: mio::Token,
    watches: SmallVec<(Token, Interest), 2>,
}

impl EpollPoller {
    pub(super) fn new(doorbell: RawFd) -> io::Result<Self> {
        let epoll = Poll::new()?;
        epoll.registry().register(&mut SourceFd(&doorbell), DOORBELL, mio::Interest::READABLE)?;
        Ok(Self {
            epoll,
            events: Events::with_capacity(EVENTS_PER_CALL),
            sockets: HashMap::default(),
            unregistered: Vec::new(),
        })
    }

    pub(super) fn watch(&mut self, token: Token, socket: RawFd, interest: Interest) {
        let key = mio::Token((token << 32 | u64::from(socket.cast_unsigned())) as usize);
        let new = || WatchedSocket { key, watches: SmallVec::new() };
        self.sockets.entry(socket).or_insert_with(new).watches.push((token, interest));
        if self.unregistered.last() != Some(&socket) {
            self.unregistered.push(socket);
        }
    }

    pub(super) fn cancel(&mut self, token: Token, socket: RawFd) {
        let Some(watched) = self.sockets.get_mut(&socket) else { return };
        watched.watches.retain(|(watching, _)| *watching != token);
        if watched.watches.is_empty() {
            self.sockets.remove(&socket);
        }
    }

    pub(in crate::runtime::reactor) fn deregister(&self, socket: RawFd) {
        // A socket that has never waited is not registered.
        let _ = self.epoll.registry().deregister(&mut SourceFd(&socket));
    }

    pub(super) fn poll(&mut self, mut timeout: Option<Duration>, mut report: impl FnMut(Token)) {
        self.register();
        if !self.unregistered.is_empty() {
            timeout = Some(timeout.map_or(NO_MEMORY_PAUSE, |it| it.min(NO_MEMORY_PAUSE)));
        }
        loop {
            match self.epoll.poll(&mut self.events, timeout) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => return,
                Err(error) => panic!("a core cannot wait for events: {error}"),
            }
            if self.collect(&mut report) < EVENTS_PER_CALL {
                return;
            }
            timeout = Some(Duration::ZERO);
        }
    }

    /// Registers the sockets of new watches. Those for which the kernel has no room remain.
    fn register(&mut self) {
        self.unregistered.retain(|socket| {
            let Some(watched) = self.sockets.get(socket) else { return false };
            let Err(error) = watched.register(self.epoll.registry(), *socket) else { return false };
            let has_no_room = matches!(error.raw_os_error(), Some(libc::ENOMEM | libc::ENOSPC));
            assert!(has_no_room, "a core cannot watch a socket: {error}");
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                tracing::warn!(%error, "epoll cannot watch more sockets, so connections wait. Raise fs.epoll.max_user_watches");
            });
            true
        });
    }

    /// Reports the watches that the events end. Returns the number of events.
    fn collect(&mut self, report: &mut impl FnMut(Token)) -> usize {
        for event in &self.events {
            let socket = (event.token().0 as u32).cast_signed();
            let Some(watched) = self.sockets.get_mut(&socket).filter(|it| it.key == event.token())
            else {
                continue;
            };
            watched.watches.retain(|(token, interest)| {
                let has_ended = is_ready(event, *interest);
                if has_ended {
                    report(*token);
                }
                !has_ended
            });
            if watched.watches.is_empty() {
                self.sockets.remove(&socket);
            }
        }
        self.events.iter().count()
    }
}

impl WatchedSocket {
    fn register(&self, registry: &Registry, socket: RawFd) -> io::Result<()> {
        let interests = self.watches.iter().map(|(_, interest)| match interest {
            Interest::Read => mio::Interest::READABLE,
            Interest::Write => mio::Interest::WRITABLE,
        });
        let interests = interests.reduce(mio::Interest::add).expect("the socket has a watch");
        match registry.reregister(&mut SourceFd(&socket), self.key, interests) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                registry.register(&mut SourceFd(&socket), self.key, interests)
            }
            result => result,
        }
    }
}

fn is_ready(event: &Event, interest: Interest) -> bool {
    event.is_error()
        || match interest {
            Interest::Read => event.is_readable() || event.is_read_closed(),
            Interest::Write => event.is_writable() || event.is_write_closed(),
        }
}
