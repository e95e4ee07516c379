//! The seams on a running core: clock, random, spawn; and what start and join report.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};

use futures_channel::oneshot;
use socket2::{Domain, Socket, Type};

use super::affinity;
use super::*;

/// Turns a hang into a failure. No passing test waits this long, even on a loaded machine.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Reserves a loopback port for as long as the returned socket lives. The port refuses connections
/// unless a [`net::Listener`] binds it too.
///
/// Closing a listener would not do: another test may take its port, and a child process that
/// another test has just forked keeps it listening until the exec.
pub(super) fn reserve_port() -> (Socket, SocketAddr) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).expect("a free port");
    socket.set_reuse_port(true).expect("the port can be shared");
    let address = socket.local_addr().expect("bound").as_socket().expect("a TCP address");
    (socket, address)
}

/// Makes a system call fail with `errno` from now on, as a container's filter does.
pub(super) fn fail_call(number: libc::c_long, errno: i32) -> io::Result<()> {
    let statement = |code: u32, jump_if: u8, otherwise: u8, k: u32| libc::sock_filter {
        code: u16::try_from(code).expect("a small constant"),
        jt: jump_if,
        jf: otherwise,
        k,
    };
    let number = u32::try_from(number).expect("a small constant");
    let refuse = libc::SECCOMP_RET_ERRNO | errno.unsigned_abs();
    let mut filter = [
        statement(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0),
        statement(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, number),
        statement(libc::BPF_RET | libc::BPF_K, 0, 0, refuse),
        statement(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: 4, filter: filter.as_mut_ptr() };
    // SAFETY: plain system call.
    let code = unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) };
    if code != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the program is valid for the call.
    let code =
        unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) };
    if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Runs `main` on a new core and returns its result.
pub(super) fn on_one_core<T, F, Fut>(main: F) -> T
where
    T: Send + 'static,
    F: Fn(CoreRuntime) -> Fut + Clone + Send + 'static,
    Fut: Future<Output = T> + 'static,
{
    let (sender, receiver) = mpsc::channel();
    let running = start(&Options::new(1, 8 << 20), move |runtime| {
        let (main, sender) = (main.clone(), sender.clone());
        async move {
            let result = main(runtime).await;
            sender.send(result).expect("the test waits");
        }
    });
    running.expect("a core starts").join().expect("the core ended well");
    receiver.recv().expect("a result")
}

#[test]
fn time_passes_and_random_numbers_differ() {
    let (before, after, numbers) = on_one_core(|runtime| async move {
        let before = runtime.now();
        runtime.sleep(Duration::from_millis(20)).await;
        let numbers: Vec<u64> = (0..100).map(|_| runtime.random_u64()).collect();
        (before, runtime.now(), numbers)
    });
    let passed = after.since(before);
    assert!(passed >= Duration::from_millis(20) && passed < Duration::from_secs(5), "{passed:?}");
    let mut distinct = numbers.clone();
    distinct.sort_unstable();
    distinct.dedup();
    assert_eq!(distinct.len(), numbers.len());
}

#[test]
fn a_panicking_task_ends_alone() {
    let survived = on_one_core(|runtime| async move {
        let (sender, unwound) = oneshot::channel::<()>();
        runtime.spawn(async move {
            let _sender = sender;
            panic!("on purpose")
        });
        unwound.await.expect_err("the panic drops the sender");
        true
    });
    assert!(survived);
}

#[test]
fn join_names_the_core_that_panicked() {
    let options = Options::new(2, 1 << 20);
    let running = start(&options, |runtime| async move {
        assert_eq!(runtime.core().0, 0, "only core 0 is liked");
    });
    let failure = running.expect("cores start").join().expect_err("core 1 panicked");
    assert_eq!(failure.core, CoreId(1));
    assert!(failure.reason.contains("only core 0 is liked"), "{failure}");
}

#[test]
fn a_waiting_buffer_is_woken_from_another_thread() {
    let blocks = on_one_core(|runtime| async move {
        let mut taken = Vec::new();
        while let Some(buffer) = runtime.arena().take(Arena::BUFFER_MAX) {
            taken.push(buffer);
        }
        let mut waiting = pin!(runtime.arena().take_or_wait(Arena::BUFFER_MAX));
        let mut taken = Some(taken);
        let buffer = poll_fn(|context| {
            let polled = waiting.as_mut().poll(context);
            if let Some(taken) = taken.take() {
                assert!(polled.is_pending(), "the arena is exhausted");
                #[expect(clippy::disallowed_methods, reason = "a thread that is no core")]
                std::thread::spawn(move || drop(taken));
            }
            polled
        });
        buffer.await.length_blocks()
    });
    assert_eq!(blocks, Arena::BUFFER_MAX);
}

#[test]
fn cores_run_on_their_own_processors() {
    let seen = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&seen);
    let options = Options::new(allowed_processors().expect("a mask").len() as u16, 1 << 20);
    let running = start(&options, move |runtime| {
        let seen = Arc::clone(&counted);
        async move {
            let allowed = affinity::allowed_processors().expect("a mask");
            assert_eq!(allowed, [runtime.core.cpu]);
            seen.fetch_add(1, Ordering::Relaxed);
        }
    });
    running.expect("cores start").join().expect("the cores ended well");
    assert_eq!(seen.load(Ordering::Relaxed), u32::from(options.cores));
}

#[test]
fn cores_run_on_the_cpus_chosen_for_them() {
    let all = allowed_processors().expect("a mask");
    let chosen = [vec![*all.last().expect("a CPU")], all];
    let affinity = chosen.iter().map(|cpus| cpus.iter().copied().collect()).collect();
    let running = start(&Options::new(2, 1 << 20).with_affinity(affinity), move |runtime| {
        let expected = chosen[usize::from(runtime.core().0)].clone();
        async move { assert_eq!(allowed_processors().expect("a mask"), expected) }
    });
    running.expect("cores start").join().expect("the cores ended well");
}

#[test]
fn an_idle_core_uses_almost_no_processor_time() {
    let (elapsed, used) = on_one_core(|runtime| async move {
        runtime.sleep(Duration::from_millis(100)).await;
        let (before, used_before, sleeps_before) = (runtime.now(), thread_time(), thread_sleeps());
        runtime.sleep(Duration::from_secs(2)).await;
        let sleeps = thread_sleeps() - sleeps_before;
        assert!(sleeps < 5, "an idle core was woken {sleeps} times");
        (runtime.now().since(before), thread_time() - used_before)
    });
    println!("{used:?} of {elapsed:?}");
    assert!(used < elapsed / 100, "{used:?} of {elapsed:?}");
}

/// Voluntary context switches of the calling thread.
fn thread_sleeps() -> libc::c_long {
    // SAFETY: all zeros are a valid value of this C structure.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: `usage` is a valid place for the answer.
    assert_eq!(unsafe { libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage) }, 0);
    usage.ru_nvcsw
}

/// Processor time of the calling thread.
fn thread_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid place for the answer.
    let code = unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    assert_eq!(code, 0);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Two tasks that never wait for anything else share the core with a third that waits for I/O.
#[test]
fn a_zero_length_sleep_does_not_starve_io() {
    // Starved I/O would leave the tasks spinning. That shows in CPU time, which unlike wall time
    // does not depend on the machine's load.
    let (_reserved, address) = reserve_port();
    let (used, yields) = on_one_core(move |runtime| async move {
        let stop = Rc::new(Cell::new(false));
        let yields = Rc::new(Cell::new(0));
        for _ in 0..2 {
            let (clock, stop, yields) = (runtime.clone(), Rc::clone(&stop), Rc::clone(&yields));
            runtime.spawn(async move {
                while !stop.get() {
                    yields.set(yields.get() + 1);
                    clock.sleep(Duration::ZERO).await;
                }
            });
        }
        let before = thread_time();
        for _ in 0..10 {
            let refused = net::TcpStream::connect(address, HANG_TIMEOUT).await;
            assert!(refused.is_err(), "nothing listens");
        }
        runtime.sleep(Duration::from_millis(20)).await;
        let used = thread_time() - before;
        // A yield must be quick. Other processes may take all of an interval, so the best one counts.
        for _ in 0..100 {
            yields.set(0);
            runtime.sleep(Duration::from_millis(20)).await;
            if yields.get() > 100 {
                break;
            }
        }
        stop.set(true);
        (used, yields.get())
    });
    assert!(used < Duration::from_millis(500), "{used:?}");
    assert!(yields > 100, "{yields}");
}

/// The test would not end if any kind of event waited for the core to become idle.
#[test]
fn a_task_that_is_always_runnable_starves_no_events() {
    let (_reserved, address) = reserve_port();
    on_one_core(move |runtime| async move {
        runtime.spawn(poll_fn(|context| {
            context.waker().wake_by_ref();
            std::task::Poll::Pending
        }));
        runtime.sleep(Duration::from_millis(1)).await;
        runtime.idle_point().await;
        assert_eq!(runtime.spawn_blocking(|| 7).await.expect("a thread"), 7);
        let refused = net::TcpStream::connect(address, HANG_TIMEOUT).await.map(drop);
        assert_eq!(refused.expect_err("refused").kind(), io::ErrorKind::ConnectionRefused);
    });
}

/// The caller of `spawn` may have something borrowed that the task wants.
#[test]
fn a_task_does_not_begin_inside_spawn() {
    on_one_core(|runtime| async move {
        let order = Rc::new(RefCell::new(vec![]));
        let seen = Rc::clone(&order);
        {
            let mut held = order.borrow_mut();
            runtime.spawn(async move { seen.borrow_mut().push("task") });
            held.push("caller");
        }
        runtime.sleep(Duration::ZERO).await;
        assert_eq!(*order.borrow(), ["caller", "task"]);
    });
}

/// What is still pending when the main future of a core ends is dropped, not leaked.
#[test]
fn tasks_that_wait_are_dropped_with_their_core() {
    struct Dropped(Arc<AtomicU32>);
    impl Drop for Dropped {
        fn drop(&mut self) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }
    let dropped = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&dropped);
    on_one_core(move |runtime| {
        let dropped = Arc::clone(&counted);
        async move {
            for kind in 0..3 {
                let (guard, clock) = (Dropped(Arc::clone(&dropped)), runtime.clone());
                let (report_start, started) = oneshot::channel();
                runtime.spawn(async move {
                    let _guard = guard;
                    report_start.send(()).expect("the test waits");
                    match kind {
                        0 => std::future::pending::<()>().await,
                        1 => clock.sleep(Duration::from_secs(1000)).await,
                        _ => {
                            let buffers = (clock.arena(), Arena::BUFFER_MAX);
                            let mut all = Vec::new();
                            loop {
                                all.push(buffers.0.take_or_wait(buffers.1).await);
                            }
                        }
                    }
                });
                started.await.expect("the task starts");
            }
        }
    });
    assert_eq!(dropped.load(Ordering::Relaxed), 3);
}

/// glommio itself leaves two descriptors behind per executor; nothing of ours comes on top.
#[test]
fn starting_and_ending_cores_leaves_no_descriptors_of_ours() {
    const ROLE: &str = "BASALT_TEST_DESCRIPTORS";
    const NAME: &str = "runtime::tests::starting_and_ending_cores_leaves_no_descriptors_of_ours";
    if std::env::var_os(ROLE).is_none() {
        // In a process of its own, where no other test opens anything.
        let mut child = std::process::Command::new(std::env::current_exe().expect("this test"));
        let status = child.args(["--exact", NAME]).env(ROLE, "child").status();
        assert!(status.expect("a child").success());
        return;
    }
    let open = || std::fs::read_dir("/proc/self/fd").expect("a list").count();
    let round = || on_one_core(|runtime| async move { runtime.spawn(std::future::pending()) });
    round();
    let before = open();
    for _ in 0..20 {
        round();
    }
    // The watching threads hold the bells until they notice the end.
    for _ in 0..HANG_TIMEOUT.as_millis() / 20 {
        if open() <= before + 40 {
            return;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    panic!("{} descriptors were left behind by 20 cores", open().saturating_sub(before));
}
