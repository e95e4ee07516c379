//! The watchdog, which notices a core that neither works nor sleeps in its reactor.
//!
//! Every [`TICK`], one thread checks that each core is asleep or has polled something (a *beat*)
//! since the last check. It never wakes an idle core. A core that fails the check gets a signal,
//! and after a second a warning in the log. Usually it lacks CPU time or one task blocks it, and
//! the signal has no effect.
//!
//! The signal is for a defect of glommio 0.9.0. If its own ring gets a completion just before it
//! looks for runnable tasks, it runs nothing, concludes that it is idle, and parks. Neither a waker
//! nor the doorbell reaches it there, but a signal does: io_uring_enter is never restarted. The only
//! known source of such a completion is the preempt timer, which never fires in production.

use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use super::affinity::CoreId;
use super::doorbell::Doorbell;

const TICK: Duration = Duration::from_millis(20);
/// The interval while all cores sleep.
const IDLE_TICK: Duration = Duration::from_millis(200);
/// The number of consecutive failed checks after which a warning is logged.
const STUCK_AFTER_CHECKS: u32 = 50;
/// No other code uses this signal, and it is ignored by default.
const INTERRUPT: libc::c_int = libc::SIGURG;

/// Starts the watching thread. It ends when all cores have.
pub(super) fn watch(doorbells: Vec<(CoreId, Arc<Doorbell>)>) -> io::Result<()> {
    install_interrupt()?;
    let mut watched: Vec<WatchedCore> = doorbells.into_iter().map(WatchedCore::new).collect();
    let body = move || {
        let mut pause = TICK;
        while watched.iter().any(|core| !core.doorbell.has_ended()) {
            thread::sleep(pause);
            let mut in_use = false;
            for core in &mut watched {
                in_use |= core.check();
            }
            pause = if in_use { TICK } else { IDLE_TICK };
        }
    };
    thread::Builder::new().name("watchdog".to_owned()).spawn(body)?;
    Ok(())
}

struct WatchedCore {
    core: CoreId,
    doorbell: Arc<Doorbell>,
    beats: u64,
    checks_failed: u32,
}

impl WatchedCore {
    fn new((core, doorbell): (CoreId, Arc<Doorbell>)) -> Self {
        Self { core, doorbell, beats: 0, checks_failed: 0 }
    }

    /// Returns true unless the core has slept since the last check.
    fn check(&mut self) -> bool {
        let Some(thread) = self.doorbell.thread() else { return false };
        let (is_asleep, beats) = (self.doorbell.is_asleep(), self.doorbell.beats());
        let has_worked = std::mem::replace(&mut self.beats, beats) != beats;
        if has_worked || is_asleep {
            self.checks_failed = 0;
            return has_worked;
        }
        interrupt(thread);
        self.checks_failed = self.checks_failed.saturating_add(1);
        if self.checks_failed == STUCK_AFTER_CHECKS {
            let core = self.core.0;
            tracing::warn!(core, "a worker thread has not polled its tasks for one second");
        }
        true
    }
}

/// Interrupts the system call in which a thread of this process waits. This is harmless if the
/// thread has just ended, or if a new thread has its id.
fn interrupt(thread: libc::pid_t) {
    // SAFETY: the signal has a handler that does nothing.
    unsafe { libc::syscall(libc::SYS_tgkill, libc::getpid(), thread, INTERRUPT) };
}

/// Gives the signal a handler that does nothing; without one it would end no wait.
fn install_interrupt() -> io::Result<()> {
    extern "C" fn do_nothing(_: libc::c_int) {}
    // SAFETY: an all-zero action is a valid one.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = do_nothing as extern "C" fn(libc::c_int) as libc::sighandler_t;
    // Restartable system calls resume after the signal, so other code does not notice it.
    action.sa_flags = libc::SA_RESTART;
    // SAFETY: the action is valid and its handler safe at any time.
    let code = unsafe { libc::sigaction(INTERRUPT, &raw const action, std::ptr::null_mut()) };
    if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};
    use std::time::Instant;

    use super::super::{Options, start};
    use super::*;
    use crate::runtime::backend::{self, Backend};
    use crate::runtime::tests::HANG_TIMEOUT;
    use crate::seam::{Clock, Spawn};

    /// In the environment of a child: `with` or `without` the watchdog.
    const ROLE: &str = "BASALT_TEST_WATCHDOG";
    /// In the environment of a child: its preempt timer, in microseconds.
    const TIMER: &str = "BASALT_TEST_PREEMPT_TIMER";
    const NAME: &str = "runtime::watchdog::tests::lost_wakeups_happen_and_the_kick_cures_them";
    /// A child without the watchdog that runs longer counts as hung. Its work takes 0.1 s.
    const HANGS_AFTER: Duration = Duration::from_secs(4);
    /// Children that run concurrently.
    const BATCH: usize = 10;
    const BATCHES_WITH: usize = 2;
    /// The test takes the first preempt timer that provokes the defect. With a much shorter one, a slow
    /// machine loses every wake-up, also the one after the signal.
    const TIMERS_MICROS: [u64; 11] = [160, 110, 80, 56, 40, 28, 20, 14, 10, 7, 5];
    /// The defect is a race, so batches run until it has occurred.
    const BATCHES_WITHOUT_MAX: usize = 30;

    /// Runs children with a preempt timer that fires about as soon as it is armed, each doing short
    /// bursts of work. Without the watchdog's signal some sleep forever; with it none does.
    #[test]
    fn lost_wakeups_happen_and_the_kick_cures_them() {
        match std::env::var(ROLE).as_deref() {
            Ok("with") => return short_bursts(true),
            Ok("without") => return short_bursts(false),
            _ => {}
        }
        if backend::select(None).backend != Backend::IoUring {
            // The test harness would hide what `println!` prints.
            let skipped = b"SKIPPED: the watchdog's cure of glommio. It needs io_uring.\n";
            return std::io::Write::write_all(&mut std::io::stdout(), skipped).unwrap();
        }
        let hung_without = |timer| count_hung(("without", timer), HANGS_AFTER);
        let timer = TIMERS_MICROS.into_iter().find(|timer| hung_without(*timer) >= BATCH / 2);
        let is_provoked = timer.is_some() || (0..BATCHES_WITHOUT_MAX).any(|_| hung_without(10) > 0);
        assert!(is_provoked, "the defect was not provoked: this test shows nothing");
        for _ in 0..BATCHES_WITH {
            let hung = count_hung(("with", timer.unwrap_or(10)), HANG_TIMEOUT);
            assert_eq!(hung, 0, "the watchdog missed a lost wake-up");
        }
    }

    fn short_bursts(watchdog: bool) {
        let micros = std::env::var(TIMER).expect("a timer").parse().expect("a number");
        let preempt_timer = Duration::from_micros(micros);
        let options = Options { preempt_timer, watchdog, ..Options::new(1, 1 << 20) };
        let running = start(&options, |runtime| async move {
            for _ in 0..60 {
                for _ in 0..4 {
                    let clock = runtime.clone();
                    runtime.spawn(async move { clock.sleep(Duration::from_micros(50)).await });
                }
                runtime.sleep(Duration::from_millis(1)).await;
            }
        });
        running.expect("a core starts").join().expect("the core ended well");
    }

    #[expect(clippy::disallowed_methods, reason = "a time-out for other processes")]
    fn count_hung(role: (&str, u64), limit: Duration) -> usize {
        let children: Vec<Child> = (0..BATCH).map(|_| child(role)).collect();
        let started = Instant::now();
        children
            .into_iter()
            .map(|child| usize::from(hangs(child, || started.elapsed() > limit)))
            .sum()
    }

    fn child((role, timer): (&str, u64)) -> Child {
        Command::new(std::env::current_exe().expect("this test"))
            .args(["--exact", NAME, "--test-threads", "1"])
            .env(ROLE, role)
            .env(TIMER, timer.to_string())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("a child")
    }

    /// Whether the child had to be ended.
    fn hangs(mut child: Child, too_late: impl Fn() -> bool) -> bool {
        loop {
            if let Some(status) = child.try_wait().expect("a child") {
                assert!(status.success(), "a child failed: {status}");
                return false;
            }
            if too_late() {
                break;
            }
            thread::sleep(Duration::from_millis(5));
        }
        child.kill().expect("a child that runs");
        child.wait().expect("a child");
        true
    }
}
