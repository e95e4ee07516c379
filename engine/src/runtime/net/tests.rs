//! Listeners and streams over loopback.

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use futures_util::future::{join, join_all};

use super::super::tests::{HANG_TIMEOUT, on_one_core, reserve_port};
use super::*;

fn any_port() -> SocketAddr {
    "127.0.0.1:0".parse().expect("an address")
}

/// A stream to itself through the loopback: the accepted and the connecting end.
async fn pair(runtime: &CoreRuntime) -> (TcpStream, TcpStream) {
    let listener = Listener::bind(runtime, any_port()).expect("bound");
    let address = listener.local_address();
    let (sender, accepted) = futures_channel::oneshot::channel();
    let mut sender = Some(sender);
    listener.serve(runtime, move |stream| {
        let _ = sender.take().expect("one connection").send(stream);
    });
    let connected = TcpStream::connect(address, HANG_TIMEOUT).await.expect("connected");
    (accepted.await.expect("accepted"), connected)
}

#[test]
fn megabytes_pass_in_slices_and_the_end_is_seen() {
    on_one_core(|runtime| async move {
        let (server, client) = pair(&runtime).await;
        assert_eq!(client.peer_address().ip(), server.peer_address().ip());
        let body: Vec<u8> = (0..9_000_001u32).map(|index| (index % 251) as u8).collect();
        let writing = async {
            // Far more than the socket holds: the writer must wait for room many times.
            let (head, rest) = body.split_at(1);
            let (middle, tail) = rest.split_at(5_000_000);
            let slices = &mut [head, &[], middle, tail].map(IoSlice::new);
            server.write_all_vectored(slices).await.expect("written");
            poll_fn(|_| server.poll_shutdown()).await.expect("shut down");
        };
        let reading = async {
            let mut received = Vec::new();
            let mut chunk = vec![MaybeUninit::uninit(); 300_000];
            loop {
                let read = poll_fn(|context| client.poll_read_uninit(context, &mut chunk));
                match read.await.expect("read") {
                    0 => break received,
                    count => received.extend(chunk[..count].iter().map(|byte| {
                        // SAFETY: the bytes that the read counted are initialised.
                        unsafe { byte.assume_init() }
                    })),
                }
            }
        };
        let ((), received) = join(writing, reading).await;
        assert!(received == body);
    });
}

#[test]
fn reading_and_writing_wait_independently() {
    on_one_core(|runtime| async move {
        let (server, client) = pair(&runtime).await;
        let (server, echoes) = (Rc::new(server), Rc::new(Cell::new(0)));
        let (reader, counter) = (Rc::clone(&server), Rc::clone(&echoes));
        runtime.spawn(async move {
            let mut bytes = [0; 4];
            while reader.read_exact(&mut bytes).await.is_ok() {
                counter.set(counter.get() + 1);
                reader.write_all(&bytes).await.expect("echoed");
            }
        });
        for number in 0..1000u32 {
            client.write_all(&number.to_le_bytes()).await.expect("written");
            let mut answer = [0; 4];
            client.read_exact(&mut answer).await.expect("answered");
            assert_eq!(u32::from_le_bytes(answer), number);
        }
        assert_eq!(echoes.get(), 1000);
        let mut rest = [0];
        let read = client.read(&mut rest);
        assert!(read.now_or_never().is_none(), "nothing more came");
    });
}

#[test]
fn unsent_data_is_bounded_for_a_peer_that_does_not_read() {
    on_one_core(|runtime| async move {
        let (server, client) = pair(&runtime).await;
        client.socket.set_recv_buffer_size(64 << 10).expect("set");
        let (body, mut taken) = (vec![1; 64 << 10], 0);
        while let Some(written) =
            poll_fn(|context| server.poll_write(context, &body)).now_or_never()
        {
            taken += written.expect("written");
        }
        assert!((1..2 * UNSENT_BYTES_MAX as usize).contains(&taken), "{taken} bytes");
    });
}

#[test]
fn writing_to_a_closed_peer_returns_an_error_instead_of_sigpipe() {
    on_one_core(|runtime| async move {
        let (server, client) = pair(&runtime).await;
        drop(client);
        let body = vec![1; 1 << 20];
        let mut outcome = Ok(());
        for _ in 0..10 {
            outcome = outcome.and(server.write_all(&body).await);
        }
        let error = outcome.expect_err("nobody reads");
        let expected = [io::ErrorKind::BrokenPipe, io::ErrorKind::ConnectionReset];
        assert!(expected.contains(&error.kind()), "{error}");
    });
}

#[test]
fn closing_a_listener_leaves_no_client_waiting() {
    on_one_core(|runtime| async move {
        let waits = Rc::new(Cell::new(0));
        for _ in 0..20 {
            let (_reserved, address) = reserve_port();
            let listener = Listener::bind(&runtime, address).expect("bound");
            let listening = listener.serve(&runtime, drop);
            let clients = (0..40).map(|_| async {
                let Ok(stream) = TcpStream::connect(address, HANG_TIMEOUT).await else {
                    return;
                };
                let mut byte = [0];
                let reading = std::pin::pin!(stream.read(&mut byte));
                let limit = std::pin::pin!(runtime.sleep(HANG_TIMEOUT));
                if matches!(select(reading, limit).await, Either::Right(_)) {
                    waits.set(waits.get() + 1);
                }
            });
            let (_, ended) = join(join_all(clients), listening.end()).await;
            ended.expect("it listened");
            let refused = TcpStream::connect(address, HANG_TIMEOUT).await.map(drop);
            assert_eq!(refused.expect_err("refused").kind(), io::ErrorKind::ConnectionRefused);
        }
        assert_eq!(waits.get(), 0, "connections were accepted and never closed");
    });
}

#[test]
fn a_connection_that_gets_no_answer_times_out() {
    on_one_core(|_| async move {
        // The kernel ignores connections to a listener whose queue is full.
        let (listener, address) = reserve_port();
        listener.listen(0).expect("listening");
        let mut queued = Vec::new();
        let error = loop {
            match TcpStream::connect(address, Duration::from_millis(20)).await {
                Ok(stream) => queued.push(stream),
                Err(error) => break error,
            }
        };
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    });
}

#[test]
fn connecting_to_a_port_without_a_listener_is_refused() {
    on_one_core(|_| async move {
        let (_reserved, address) = reserve_port();
        let refused = TcpStream::connect(address, HANG_TIMEOUT).await.map(drop);
        assert_eq!(refused.expect_err("refused").kind(), io::ErrorKind::ConnectionRefused);
    });
}
