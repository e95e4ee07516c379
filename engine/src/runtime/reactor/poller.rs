//! The kernel's part of the reactor, on either backend.

mod epoll;
mod uring;

use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use super::{Interest, Token};
use crate::runtime::backend::Backend;
use epoll::EpollPoller;
use uring::UringPoller;

pub(super) enum Poller {
    Uring(Box<UringPoller>),
    Epoll(EpollPoller),
}

impl Poller {
    /// Each write to the eventfd `doorbell` ends a sleep.
    pub(super) fn new(backend: Backend, doorbell: RawFd) -> io::Result<Self> {
        Ok(match backend {
            Backend::IoUring => Self::Uring(Box::new(UringPoller::new(doorbell)?)),
            Backend::Epoll => Self::Epoll(EpollPoller::new(doorbell)?),
        })
    }

    /// Makes a later poll report `token`, once the socket is ready or has an error. The socket must
    /// stay open until the next poll has begun.
    pub(super) fn watch(&mut self, token: Token, socket: RawFd, interest: Interest) {
        match self {
            Self::Uring(poller) => poller.watch(token, socket, interest),
            Self::Epoll(poller) => poller.watch(token, socket, interest),
        }
    }

    /// Ends a watch, whose socket may be closed already. The next poll may still report it, and the
    /// kernel may keep the socket open until then.
    pub(super) fn cancel(&mut self, token: Token, socket: RawFd) {
        match self {
            Self::Uring(poller) => poller.cancel(token),
            Self::Epoll(poller) => poller.cancel(token, socket),
        }
    }

    /// Sleeps until an event or the timeout, and calls `report` for every watch that has ended.
    /// It may return early.
    pub(super) fn poll(&mut self, timeout: Option<Duration>, report: impl FnMut(Token)) {
        match self {
            Self::Uring(poller) => poller.poll(timeout, report),
            Self::Epoll(poller) => poller.poll(timeout, report),
        }
    }
}
