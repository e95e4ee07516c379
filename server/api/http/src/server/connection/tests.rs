use std::cell::Cell;
use std::time::Duration;

use basalt_s3::limits::timeouts::ConnectionTimeouts;
use basalt_s3::protocol::response::S3ResponseBody;
use basalt_s3::testing::{Pipe, TestRuntime, settle};
use basalt_sets::payload::admission::Admission;
use bytes::Bytes;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// A body of an object that no test reads.
struct NoBody;

impl basalt_store::Body for NoBody {
    async fn next(&mut self) -> basalt_store::Result<Option<Bytes>> {
        Ok(None)
    }
}

type TestBody = S3ResponseBody<NoBody>;

/// Answers each request with its path; `/wait` waits for `authenticator`, `/body` for the request's body.
async fn connection(
    pipe: Pipe,
    runtime: TestRuntime,
    authenticator: Rc<Cell<bool>>,
    lacks_room: Rc<Cell<bool>>,
    stop: impl Future<Output = ()>,
) {
    let watch = Rc::new(ConnectionWatchdog::new(runtime.handle(), ConnectionTimeouts::default()));
    let service = service_fn(|request: http::Request<Incoming>| {
        let (watch, authenticator) = (Rc::clone(&watch), Rc::clone(&authenticator));
        watch.request_begins();
        async move {
            let path = request.uri().path().to_owned();
            if path == "/wait" {
                let open = |_: &mut Context<'_>| match authenticator.get() {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                };
                poll_fn(open).await;
            }
            if path == "/refuse" {
                watch.leaves_rest();
            }
            if path == "/body" {
                let mut body = request.into_body();
                let next = |task: &mut Context<'_>| {
                    watch.poll_body(task, |task| Pin::new(&mut body).poll_frame(task))
                };
                let _ = poll_fn(next).await;
            }
            let mut body = TestBody::whole(Bytes::from(path));
            body.ends_request_of(watch);
            Ok::<_, Infallible>(http::Response::new(body))
        }
    });
    let seen = StreamObservers {
        watch: Rc::clone(&watch),
        counters: Rc::default(),
        pace: Pace::new(&Admission::new(1), 1),
        lacks_room: Box::new(move || lacks_room.get()),
    };
    serve(pipe, &runtime.handle(), seen, 1 << 20, service, stop).await;
}

struct Setting {
    pipe: Pipe,
    runtime: TestRuntime,
    authenticator: Rc<Cell<bool>>,
    stop: Rc<Cell<bool>>,
    lacks_room: Rc<Cell<bool>>,
}

impl Setting {
    fn new() -> Self {
        let (authenticator, stop) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(false)));
        let (pipe, runtime) = (Pipe::default(), TestRuntime::default());
        Self { pipe, runtime, authenticator, stop, lacks_room: Rc::default() }
    }

    fn connection(&self) -> Pin<Box<dyn Future<Output = ()>>> {
        let stop = Rc::clone(&self.stop);
        let stopped = poll_fn(move |task| {
            task.waker().wake_by_ref();
            if stop.get() { Poll::Ready(()) } else { Poll::Pending }
        });
        let (authenticator, lacks_room) =
            (Rc::clone(&self.authenticator), Rc::clone(&self.lacks_room));
        Box::pin(connection(
            self.pipe.clone(),
            self.runtime.clone(),
            authenticator,
            lacks_room,
            stopped,
        ))
    }
}

#[test]
fn a_connection_serves_one_request_after_another() {
    let setting = Setting::new();
    let mut connection = setting.connection();
    for path in ["/a", "/b"] {
        setting.pipe.send(format!("GET {path} HTTP/1.1\r\nhost: h\r\n\r\n").as_bytes());
        assert!(settle(connection.as_mut()).is_pending());
        let answer = setting.pipe.receive();
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with(path), "{answer}");
    }
    setting.pipe.close();
    assert!(settle(connection.as_mut()).is_ready());
}

#[test]
fn pipelined_requests_are_answered_in_their_order() {
    let setting = Setting::new();
    let mut connection = setting.connection();
    let request = |path: &str| format!("GET {path} HTTP/1.1\r\nhost: h\r\n\r\n");
    let all = ["/wait", "/a", "/b"].map(request).concat();
    setting.pipe.send(all.as_bytes());
    assert!(settle(connection.as_mut()).is_pending());
    assert_eq!(setting.pipe.receive(), "", "no answer overtakes another");
    setting.authenticator.set(true);
    assert!(settle(connection.as_mut()).is_pending());
    let answers = setting.pipe.receive();
    let order = ["/wait", "/a", "/b"].map(|path| answers.find(&format!("\r\n\r\n{path}")));
    assert!(order.is_sorted() && order[0].is_some(), "{answers}");
}

#[test]
fn a_request_body_below_the_minimum_rate_times_out() {
    let runtime = TestRuntime::default();
    let watch = ConnectionWatchdog::new(runtime.handle(), ConnectionTimeouts::default());
    watch.request_begins();
    let task = &mut Context::from_waker(std::task::Waker::noop());
    let mut seconds = 0;
    // A byte every ten seconds, well within the patience for each.
    while watch.poll_body(task, |_| Poll::<()>::Pending).is_pending() {
        runtime.pass(10 * SECOND);
        seconds += 10;
        if watch.verdict() == TimeoutAction::BodyTimedOut {
            break;
        }
        assert!(watch.poll_body(task, |_| Poll::Ready(())).is_ready());
        watch.body_progress(1);
        assert!(seconds < 120, "still waiting");
    }
    assert!(seconds >= ConnectionTimeouts::default().body.as_secs());
    // At the least rate it may take for ever.
    let runtime = TestRuntime::default();
    let watch = ConnectionWatchdog::new(runtime.handle(), ConnectionTimeouts::default());
    watch.request_begins();
    for _ in 0..1000 {
        assert!(watch.poll_body(task, |_| Poll::<()>::Pending).is_pending());
        runtime.pass(10 * SECOND);
        assert_eq!(watch.verdict(), TimeoutAction::Wait);
        assert!(watch.poll_body(task, |_| Poll::Ready(())).is_ready());
        watch.body_progress(10 * 1024);
    }
}

#[test]
fn a_response_that_is_read_below_the_minimum_rate_times_out() {
    let runtime = TestRuntime::default();
    let watch = ConnectionWatchdog::new(runtime.handle(), ConnectionTimeouts::default());
    watch.request_begins();
    let mut seconds = 0;
    // A byte every ten seconds, well within the patience for each.
    while watch.verdict() == TimeoutAction::Wait {
        assert!(seconds < 120, "still waiting");
        watch.write_waits();
        runtime.pass(10 * SECOND);
        seconds += 10;
        if watch.verdict() == TimeoutAction::Wait {
            watch.write_progress(1);
        }
    }
    assert!(seconds >= ConnectionTimeouts::default().write.as_secs());
    // At the least rate it may take for ever.
    let runtime = TestRuntime::default();
    let watch = ConnectionWatchdog::new(runtime.handle(), ConnectionTimeouts::default());
    watch.request_begins();
    for _ in 0..1000 {
        watch.write_waits();
        runtime.pass(10 * SECOND);
        assert_eq!(watch.verdict(), TimeoutAction::Wait);
        watch.write_progress(10 * 1024);
    }
}

#[test]
fn an_idle_connection_is_closed() {
    let setting = Setting::new();
    let timeouts = ConnectionTimeouts::default();
    let mut connection = setting.connection();
    setting.pipe.send(b"GET /a HTTP/1.1\r\nhost: h\r\n\r\n");
    assert!(settle(connection.as_mut()).is_pending());
    setting.runtime.pass(timeouts.idle - SECOND);
    assert!(settle(connection.as_mut()).is_pending());
    setting.pipe.send(b"GET /b HTTP/1.1\r\nhost: h\r\n\r\n");
    assert!(settle(connection.as_mut()).is_pending());
    setting.runtime.pass(timeouts.idle - SECOND);
    assert!(settle(connection.as_mut()).is_pending(), "the second request began a new wait");
    setting.runtime.pass(SECOND);
    assert!(settle(connection.as_mut()).is_ready());
}

#[test]
fn a_request_head_that_arrives_too_slowly_times_out() {
    let setting = Setting::new();
    let mut connection = setting.connection();
    setting.pipe.send(b"GET /a HTTP/1.1\r\n");
    let mut seconds = 0;
    while settle(connection.as_mut()).is_pending() {
        setting.runtime.pass(SECOND);
        setting.pipe.send(b"a: b\r\n");
        seconds += 1;
        assert!(seconds <= ConnectionTimeouts::default().head.as_secs() + 1, "still open");
    }
    assert!(seconds >= ConnectionTimeouts::default().head.as_secs());
}

#[test]
fn server_processing_time_does_not_count_towards_timeouts() {
    let setting = Setting::new();
    let mut connection = setting.connection();
    setting.pipe.send(b"GET /wait HTTP/1.1\r\nhost: h\r\n\r\n");
    for _ in 0..100 {
        assert!(settle(connection.as_mut()).is_pending());
        setting.runtime.pass(60 * SECOND);
    }
    setting.authenticator.set(true);
    assert!(settle(connection.as_mut()).is_pending());
    assert!(setting.pipe.receive().ends_with("/wait"));
}

#[test]
fn a_stalled_body_is_answered_and_then_closed() {
    let setting = Setting::new();
    let mut connection = setting.connection();
    setting.pipe.send(b"PUT /body HTTP/1.1\r\nhost: h\r\ncontent-length: 5\r\n\r\n");
    assert!(settle(connection.as_mut()).is_pending());
    assert_eq!(setting.pipe.receive(), "");
    // The one timer may look late by the shortest of the waits.
    setting.runtime.pass(ConnectionTimeouts::default().body + ConnectionTimeouts::default().head);
    let outcome = settle(connection.as_mut());
    let answer = setting.pipe.receive();
    assert!(answer.ends_with("/body"), "{answer}");
    assert!(outcome.is_ready(), "the rest of the body cannot be told from a request");
}

#[test]
fn a_client_that_stops_reading_times_out_sooner_when_memory_is_scarce() {
    let timeouts = ConnectionTimeouts::default();
    for (lacks_room, pause) in [(true, timeouts.write), (false, timeouts.pause)] {
        let setting = Setting::new();
        let mut connection = setting.connection();
        setting.pipe.block();
        setting.pipe.send(b"GET /a HTTP/1.1\r\nhost: h\r\n\r\n");
        setting.lacks_room.set(lacks_room);
        assert!(settle(connection.as_mut()).is_pending());
        setting.runtime.pass(pause - SECOND);
        assert!(settle(connection.as_mut()).is_pending());
        setting.runtime.pass(SECOND + timeouts.head);
        assert!(settle(connection.as_mut()).is_ready());
    }
}

/// A known class: who was refused while sending was told that the connection is broken, and not why.
#[test]
fn a_refused_upload_is_drained_until_the_client_closes() {
    let setting = Setting::new();
    let mut connection = setting.connection();
    setting.pipe.send(b"PUT /refuse HTTP/1.1\r\nhost: h\r\ncontent-length: 9000000\r\n\r\n");
    assert!(settle(connection.as_mut()).is_pending());
    assert!(setting.pipe.receive().ends_with("/refuse"));
    assert!(setting.pipe.is_closed(), "nothing more is sent");
    for _ in 0..9 {
        setting.pipe.send(&[7; 1_000_000]);
        assert!(settle(connection.as_mut()).is_pending());
        assert_eq!(setting.pipe.unread(), 0);
    }
    setting.pipe.close();
    assert!(settle(connection.as_mut()).is_ready());
}

#[test]
fn draining_a_refused_upload_ends_after_the_linger_timeout() {
    let setting = Setting::new();
    let mut connection = setting.connection();
    setting.pipe.send(b"PUT /refuse HTTP/1.1\r\nhost: h\r\ncontent-length: 9000000\r\n\r\n");
    let mut seconds = 0;
    while settle(connection.as_mut()).is_pending() {
        setting.pipe.send(b"more");
        setting.runtime.pass(SECOND);
        seconds += 1;
        assert!(seconds <= 2 * ConnectionTimeouts::default().linger.as_secs(), "still open");
    }
    assert!(seconds >= ConnectionTimeouts::default().linger.as_secs());
}

#[test]
fn stopping_finishes_the_request_in_progress() {
    let setting = Setting::new();
    let mut connection = setting.connection();
    setting.pipe.send(b"GET /wait HTTP/1.1\r\nhost: h\r\n\r\n");
    assert!(settle(connection.as_mut()).is_pending());
    setting.stop.set(true);
    assert!(settle(connection.as_mut()).is_pending());
    setting.authenticator.set(true);
    assert!(settle(connection.as_mut()).is_ready());
    let answer = setting.pipe.receive();
    assert!(answer.contains("Connection: close") && answer.ends_with("/wait"), "{answer}");
    assert!(setting.pipe.is_closed());

    let idle = Setting::new();
    let mut connection = idle.connection();
    idle.stop.set(true);
    assert!(settle(connection.as_mut()).is_ready(), "an idle connection ends at once");
}

#[test]
fn heads_that_are_too_long_or_ambiguous_are_refused() {
    let long = format!("GET /a HTTP/1.1\r\na: {}\r\n\r\n", "b".repeat(HEAD_BYTES_MAX));
    for (head, status) in [
        (long.as_str(), "431"),
        ("GET /a HTTP/1.1\r\na: b\r\n c\r\n\r\n", "400"),
        ("PUT /a HTTP/1.1\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n", "400"),
        ("PUT /a HTTP/1.1\r\ncontent-length: +1\r\n\r\n", "400"),
        ("PUT /a HTTP/1.1\r\ntransfer-encoding: chunked, gzip\r\n\r\n", "400"),
        ("GET /a\0 HTTP/1.1\r\n\r\n", "400"),
    ] {
        let setting = Setting::new();
        let mut connection = setting.connection();
        setting.pipe.send(head.as_bytes());
        let outcome = settle(connection.as_mut());
        let answer = setting.pipe.receive();
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{answer}");
        assert!(outcome.is_pending() && setting.pipe.is_closed(), "it may still be sending");
        setting.pipe.close();
        assert!(settle(connection.as_mut()).is_ready());
    }
    // With both lengths the connection ends after the answer, so that nothing can hide behind.
    let setting = Setting::new();
    let mut connection = setting.connection();
    setting.pipe.send(
        b"PUT /a HTTP/1.1\r\ncontent-length: 4\r\ntransfer-encoding: chunked\r\n\r\n\
          0\r\n\r\nGET /hidden HTTP/1.1\r\nhost: h\r\n\r\n",
    );
    assert!(settle(connection.as_mut()).is_ready());
    assert!(!setting.pipe.receive().contains("/hidden"));
}

/// Suspends a download twice for 4 s, with `burst_bytes` in between. Returns the tenths of a second that it then waits.
fn resumption_delay(runtime: &TestRuntime, burst_bytes: usize) -> u32 {
    let (pipe, task) = (Pipe::default(), &mut Context::from_waker(std::task::Waker::noop()));
    let watch = Rc::new(ConnectionWatchdog::new(runtime.handle(), ConnectionTimeouts::default()));
    let (counters, pace) = (Rc::default(), Pace::new(&Admission::new(1), 1));
    let stream =
        MonitoredStream { stream: pipe.clone(), watch: watch.clone(), counters, is_shut: false };
    let mut stream = SuspendingStream::new(stream, watch.clone(), runtime.handle(), pace);
    watch.download().set(Download::Flowing);
    let delays = [0, burst_bytes].map(|bytes| {
        assert!(Pin::new(&mut stream).poll_write(task, &vec![0; bytes]).is_ready());
        pipe.block();
        while Pin::new(&mut stream).poll_write(task, b"x").is_pending() {
            runtime.pass(SECOND);
        }
        assert_ne!(watch.download().get(), Download::Flowing);
        runtime.pass(4 * SECOND - watch.write_wait().unwrap());
        pipe.unblock();
        let mut tenths = 0;
        while Pin::new(&mut stream).poll_flush(task).is_pending()
            || watch.download().get() != Download::Flowing
        {
            runtime.pass(SECOND / 10);
            tenths += 1;
        }
        tenths
    });
    assert_eq!(delays[0], 0, "one pause says nothing about the client's rate");
    delays[1]
}

#[test]
fn steady_slow_downloads_resume_at_different_times_and_bursts_at_once() {
    let runtime = TestRuntime::default();
    let delays = (0..40).map(|_| resumption_delay(&runtime, 256 << 10));
    let delays = std::collections::BTreeSet::from_iter(delays);
    assert!(delays.len() >= 10 && delays.last() <= Some(&20), "{delays:?}");
    assert_eq!(resumption_delay(&runtime, 8 << 20), 0);
}

#[test]
fn only_field_names_are_respelled_however_the_writes_are_cut() {
    const BODY: &str = "\r\ncontent-length: 1\r\netag: body\r\n";
    const HEAD: &str =
        "HTTP/1.1 200 OK\r\nETag: a-b\r\nx-amz-meta-my-name: c\r\nContent-Length: 33\r\n\r\n";

    /// Takes so many bytes in every other call.
    struct Narrow(Pipe, usize, bool);
    impl Read for Narrow {
        fn poll_read(
            mut self: Pin<&mut Self>,
            task: &mut Context<'_>,
            buffer: ReadBufCursor<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.0).poll_read(task, buffer)
        }
    }
    impl Write for Narrow {
        fn poll_write(
            mut self: Pin<&mut Self>,
            task: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.2 = !self.2;
            if self.2 {
                task.waker().wake_by_ref();
                return Poll::Pending;
            }
            let count = self.1.min(bytes.len());
            Pin::new(&mut self.0).poll_write(task, &bytes[..count])
        }
        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
        fn poll_shutdown(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.poll_flush(task)
        }
    }

    for width in [1, 2, 7, 19, 1000] {
        let (pipe, runtime) = (Pipe::default(), TestRuntime::default());
        let watch =
            Rc::new(ConnectionWatchdog::new(runtime.handle(), ConnectionTimeouts::default()));
        let service = service_fn(async |_| {
            let response =
                http::Response::builder().header("etag", "a-b").header("x-amz-meta-my-name", "c");
            let response = response.header("content-length", BODY.len());
            Ok::<_, Infallible>(response.body(TestBody::whole(BODY.into())).unwrap())
        });
        let pace = Pace::new(&Admission::new(1), 1);
        let observers = StreamObservers {
            watch,
            counters: Rc::default(),
            pace,
            lacks_room: Box::new(|| false),
        };
        for method in ["HEAD", "HEAD", "GET", "GET", "HEAD"] {
            pipe.send(format!("{method} / HTTP/1.1\r\nhost: h\r\n\r\n").as_bytes());
        }
        let (stream, handle) = (Narrow(pipe.clone(), width, false), runtime.handle());
        let mut connection =
            pin!(serve(stream, &handle, observers, 1 << 20, service, std::future::pending()));
        (0..1000).for_each(|_| assert!(settle(connection.as_mut()).is_pending()));
        assert_eq!(pipe.receive(), [HEAD, HEAD, HEAD, BODY, HEAD, BODY, HEAD].concat(), "{width}");
    }
}
