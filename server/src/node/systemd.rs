//! Sends sd_notify(3) datagrams to systemd, if `NOTIFY_SOCKET` is set.
//!
//! A core sends them, so sending never blocks. The watchdog is reset only when every core has
//! responded, regardless of drive state: a restart fixes a hung core but not a drive.
//!
//! The `sd-notify` crate only formats the messages. Its sender opens a blocking socket per message
//! and does not support abstract addresses.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::LazyLock;
use std::time::Duration;
use std::{env, io};

use basalt_admin::metrics::gather::{CoreCollector, CoreQuery};
use basalt_cluster::health::{Overview, SetState, State};
use basalt_cluster::shutdown::ExitAction;
use basalt_engine::seam::Clock;
use sd_notify::NotifyState;
use sd_notify::NotifyState::{Ready, Reloading, Status, Stopping, Watchdog, WatchdogUsec};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
const FIRST_LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Made at the start and kept: later, clients may have taken all descriptors.
static SOCKET: LazyLock<Option<(UnixDatagram, SocketAddr)>> = LazyLock::new(|| {
    open().unwrap_or_else(|error| {
        tracing::warn!(%error, "NOTIFY_SOCKET cannot be used: systemd notifications are disabled");
        None
    })
});

fn open() -> io::Result<Option<(UnixDatagram, SocketAddr)>> {
    let Some(name) = env::var_os("NOTIFY_SOCKET") else { return Ok(None) };
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    Ok(Some((socket, address)))
}

/// Whether it was taken.
fn send(states: &[NotifyState<'_>]) -> bool {
    let Some((socket, address)) = &*SOCKET else { return false };
    let message: String = states.iter().map(|state| format!("{state}\n")).collect();
    let sent = socket.send_to_addr(message.as_bytes(), address);
    sent.inspect_err(|error| tracing::debug!(%error, "cannot notify systemd")).is_ok()
}

/// The line that `systemctl status` shows.
pub fn notify_status(status: &str) {
    send(&[Status(&status.replace('\n', " "))]);
}

pub(super) fn notify_stopping(ended: ExitAction) {
    match ended {
        ExitAction::ForGood => {
            send(&[Stopping, Status("stopping: waiting for requests in flight")])
        }
        // The next start may wait for peers for any time; it sets the watchdog again.
        ExitAction::ToStart => send(&[Reloading, WatchdogUsec(0), Status("restarting")]),
    };
}

/// Reports readiness once the drives' state is known and all cores serve, then keeps the status
/// current.
pub(super) async fn notify_forever(gathering: CoreCollector, overview: Overview) {
    if SOCKET.is_none() {
        return std::future::pending().await;
    }
    let runtime = gathering.runtime();
    let watchdog = sd_notify::watchdog_enabled().filter(|limit| !limit.is_zero());
    let interval = watchdog.map_or(LOOK_INTERVAL, |limit| LOOK_INTERVAL.min(limit / 4));
    while overview.look(<[SetState]>::is_empty) {
        runtime.sleep(FIRST_LOOK_INTERVAL).await;
    }
    let mut last_status = None;
    loop {
        if gathering.ask_all(CoreQuery::Pulse).await.is_some() {
            let status = overview.look(status);
            let message = news(last_status.as_deref(), &status, watchdog);
            if !message.is_empty() && send(&message) {
                last_status = Some(status);
            }
        }
        runtime.sleep(interval).await;
    }
}

fn news<'a>(
    last_status: Option<&str>,
    status: &'a str,
    watchdog: Option<Duration>,
) -> Vec<NotifyState<'a>> {
    let mut states = Vec::new();
    if last_status.is_none() {
        states.push(Ready);
        // The library's field holds 71 minutes; a longer watchdog interval is cut to that.
        let micros = |limit: Duration| u32::try_from(limit.as_micros()).unwrap_or(u32::MAX);
        states.extend(watchdog.map(micros).map(WatchdogUsec));
    }
    if last_status != Some(status) {
        states.push(Status(status));
    }
    states.extend(watchdog.map(|_| Watchdog));
    states
}

fn status(sets: &[SetState]) -> String {
    let sum = |number: fn(&SetState) -> usize| sets.iter().map(number).sum::<usize>();
    let (online, drives) = (sum(SetState::online), sum(|set| set.quorums.drives));
    let trouble = match State::of_all(sets) {
        State::Healthy => "",
        State::Degraded => "; degraded",
        State::ReadOnly => "; too few to write: read-only",
        State::Unavailable => "; too few to read all objects: unavailable",
    };
    let advice = sets.iter().find_map(SetState::minio_advice);
    let advice = advice.map(|advice| format!("; {advice}")).unwrap_or_default();
    format!("serving: {online} of {drives} drives online{trouble}{advice}")
}
