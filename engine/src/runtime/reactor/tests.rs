//! The reactor on socket pairs, polled by the test's own thread.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::thread;

use super::*;
use crate::runtime::backend;
use crate::runtime::tests::HANG_TIMEOUT;

fn on_each_backend(test: impl Fn(&Reactor)) {
    for backend in backend::available() {
        println!("backend: {backend}");
        test(&Reactor::new(backend, Arc::new(Doorbell::new().unwrap())).unwrap());
    }
}

fn pair() -> (UnixStream, UnixStream) {
    let (one, other) = UnixStream::pair().unwrap();
    one.set_nonblocking(true).unwrap();
    (one, other)
}

fn watch(socket: &UnixStream, interest: Interest) -> Readiness {
    let readiness = Readiness::new(socket, interest);
    readiness.clear();
    readiness
}

fn is_ready(readiness: &Readiness) -> bool {
    readiness.poll_ready(&Context::from_waker(Waker::noop())).is_ready()
}

/// Returns once another thread has seen the reactor asleep and has rung.
fn sleep_until_rung(reactor: &Reactor) {
    let doorbell = &*reactor.doorbell;
    thread::scope(|scope| {
        scope.spawn(|| {
            while !doorbell.is_asleep() {
                thread::yield_now();
            }
            doorbell.ring();
        });
        while !reactor.poll(true) {}
    });
}

#[test]
fn one_poll_reports_more_watches_than_one_system_call_returns() {
    on_each_backend(|reactor| {
        let (socket, mut peer) = pair();
        let sockets: Vec<UnixStream> = (0..300).map(|_| socket.try_clone().unwrap()).collect();
        let watches: Vec<Readiness> =
            sockets.iter().cycle().take(3000).map(|it| watch(it, Interest::Read)).collect();
        reactor.poll(false);
        assert!(!watches.iter().any(is_ready));
        peer.write_all(b"x").unwrap();
        // On io_uring, this completion finds the queue full, which ends the doorbell's request.
        assert!(reactor.doorbell.begin_sleep());
        reactor.doorbell.ring();
        assert!(reactor.poll(false));
        assert!(watches.iter().all(is_ready));
        (0..100).for_each(|_| sleep_until_rung(reactor));
    });
}

#[test]
fn a_dropped_watch_does_not_keep_its_socket_open() {
    for (interest, is_submitted) in
        [Interest::Read, Interest::Write].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        on_each_backend(|reactor| {
            let (mut socket, mut peer) = pair();
            while socket.write(&[0; 4096]).is_ok() {}
            let readiness = watch(&socket, interest);
            if is_submitted {
                reactor.poll(false);
            }
            drop((readiness, socket));
            reactor.poll(false);
            peer.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
            peer.read_to_end(&mut Vec::new()).expect("the end of the stream");
        });
    }
}

#[test]
fn a_peer_that_only_stops_sending_does_not_make_a_full_socket_writable() {
    on_each_backend(|reactor| {
        let (mut socket, mut peer) = pair();
        let sent: usize = std::iter::from_fn(|| socket.write(&[0; 4096]).ok()).sum();
        peer.shutdown(Shutdown::Write).unwrap();
        let (readable, writable) =
            (watch(&socket, Interest::Read), watch(&socket, Interest::Write));
        reactor.poll(false);
        assert!(is_ready(&readable) && !is_ready(&writable));

        peer.read_exact(&mut vec![0; sent]).unwrap();
        reactor.poll(false);
        assert!(is_ready(&writable));
        // The request has ended too, or it would keep the socket open.
        drop((readable, writable, socket));
        peer.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        assert_eq!(peer.read(&mut [0]).unwrap(), 0);
    });
}

/// A short read clears the readiness without having seen that the end of the stream follows.
#[test]
fn a_watch_ends_for_a_state_that_was_already_reported() {
    on_each_backend(|reactor| {
        let (mut socket, mut peer) = pair();
        let readiness = watch(&socket, Interest::Read);
        peer.write_all(b"x").unwrap();
        peer.shutdown(Shutdown::Write).unwrap();
        reactor.poll(false);
        assert!(is_ready(&readiness));
        assert_eq!(socket.read(&mut [0; 2]).unwrap(), 1);
        readiness.clear();
        reactor.poll(false);
        assert!(is_ready(&readiness));
    });
}

#[test]
fn events_of_a_closed_descriptor_do_not_reach_its_successor() {
    on_each_backend(|reactor| {
        let ((old, mut old_peer), (new, mut new_peer)) = (pair(), pair());
        let descriptor = old.try_clone().unwrap();
        let readiness = watch(&descriptor, Interest::Read);
        reactor.poll(false);
        drop(readiness);
        // SAFETY: both descriptors are open, and `descriptor` goes on owning its number.
        assert!(unsafe { libc::dup2(new.as_raw_fd(), descriptor.as_raw_fd()) } >= 0);

        let readiness = watch(&descriptor, Interest::Read);
        old_peer.write_all(b"x").unwrap();
        reactor.poll(false);
        assert!(!is_ready(&readiness));
        new_peer.write_all(b"x").unwrap();
        reactor.poll(false);
        assert!(is_ready(&readiness));
    });
}
