//! The reactor on socket pairs, polled by the test's own thread.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::thread;

use super::*;
use crate::runtime::tests::HANG_TIMEOUT;

fn new_reactor() -> Rc<Reactor> {
    Reactor::new(Arc::new(Doorbell::new().unwrap())).unwrap()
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
fn one_poll_reports_more_sockets_than_the_ring_holds() {
    let (reactor, (socket, mut peer)) = (new_reactor(), pair());
    let watches: Vec<Readiness> = (0..3000).map(|_| watch(&socket, Interest::Read)).collect();
    reactor.poll(false);
    assert!(!watches.iter().any(is_ready));
    peer.write_all(b"x").unwrap();
    // This completion finds the queue full, which ends the doorbell's request.
    assert!(reactor.doorbell.begin_sleep());
    reactor.doorbell.ring();
    assert!(reactor.poll(false));
    assert!(watches.iter().all(is_ready));
    (0..100).for_each(|_| sleep_until_rung(&reactor));
}

#[test]
fn a_dropped_watch_does_not_keep_its_socket_open() {
    for (interest, is_submitted) in
        [Interest::Read, Interest::Write].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        let (reactor, (mut socket, mut peer)) = (new_reactor(), pair());
        while socket.write(&[0; 4096]).is_ok() {}
        let readiness = watch(&socket, interest);
        if is_submitted {
            reactor.poll(false);
        }
        drop((readiness, socket));
        reactor.poll(false);
        peer.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        peer.read_to_end(&mut Vec::new()).expect("the end of the stream");
    }
}

#[test]
fn a_peer_that_only_stops_sending_does_not_make_a_full_socket_writable() {
    let (reactor, (mut socket, mut peer)) = (new_reactor(), pair());
    let sent: usize = std::iter::from_fn(|| socket.write(&[0; 4096]).ok()).sum();
    peer.shutdown(Shutdown::Write).unwrap();
    let readiness = watch(&socket, Interest::Write);
    reactor.poll(false);
    assert!(!is_ready(&readiness));

    peer.read_exact(&mut vec![0; sent]).unwrap();
    reactor.poll(false);
    assert!(is_ready(&readiness));
    // The request has ended too, or it would keep the socket open.
    drop((readiness, socket));
    peer.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    assert_eq!(peer.read(&mut [0]).unwrap(), 0);
}
