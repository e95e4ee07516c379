//! Decides when one side of a connection sends a heartbeat, and when it closes the connection.
//!
//! Before [`VERSION_BEACONS`], both sides send heartbeats all the time. Since then, a side measures
//! silence only while it waits for the other: the client for replies, the server for a write to
//! complete. A waiting client sends heartbeats, and the server echoes them.
//!
//! Time during which this core was not running does not count as silence, because data may be
//! waiting unread.

use std::time::Duration;

use basalt_engine::seam::Moment;

use crate::wire::message::VERSION_BEACONS;

/// The time without input after which a waiting side closes the connection.
pub const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The time without output after which a waiting side sends a heartbeat.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The heartbeat interval of an idle client. It keeps firewalls from dropping the connection.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(45);
/// The time without input after which an idle server closes the connection.
pub const IDLE_SILENCE_MAX: Duration = Duration::from_secs(90);
/// The silence that a client assumes when the server's beacon (its periodic sign of life) becomes
/// overdue. It is less than the beacon's age, so that a running server has time to respond before
/// it is treated as hung.
const OVERDUE_SILENCE: Duration = Duration::from_millis(750);

/// The interval between a client's checks.
pub const CLIENT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between a server's checks, unless it is idle.
pub const SERVER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Side {
    /// The side that opened the connection and sends requests.
    Client,
    Server,
}

/// The result of a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    None,
    SendHeartbeat,
    Close,
}

pub(super) struct Heartbeats {
    side: Side,
    /// Whether the peer's version predates beacons, so that both sides send heartbeats all the
    /// time.
    are_continuous: bool,
    received_at: Moment,
    /// When this side last sent a frame other than a beacon.
    sent_at: Moment,
    heartbeat_at: Moment,
    checked_at: Moment,
    waiting_since: Option<Moment>,
    /// Whether nothing has arrived since this side last sent a heartbeat.
    awaits_echo: bool,
    was_overdue: bool,
}

impl Heartbeats {
    pub(super) fn new(side: Side, version: u8, now: Moment) -> Self {
        let are_continuous = version < VERSION_BEACONS;
        Self {
            side,
            are_continuous,
            received_at: now,
            sent_at: now,
            heartbeat_at: now,
            checked_at: now,
            waiting_since: are_continuous.then_some(now),
            awaits_echo: false,
            was_overdue: false,
        }
    }

    pub(super) fn echoes(&self) -> bool {
        self.side == Side::Server && !self.are_continuous
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.waiting_since.is_some()
    }

    pub(super) fn note_received(&mut self, now: Moment) {
        (self.received_at, self.awaits_echo) = (now, false);
    }

    pub(super) fn note_sent(&mut self, now: Moment) {
        self.sent_at = now;
    }

    pub(super) fn begin_waiting(&mut self, now: Moment) {
        self.waiting_since.get_or_insert(now);
    }

    /// Keeps an idle period, in which a server runs no checks, from counting as a stall.
    pub(super) fn resume_checks(&mut self, now: Moment) {
        self.checked_at = now;
    }

    /// For how long this side has waited without input.
    pub(super) fn silent_for(&self, now: Moment) -> Duration {
        let Some(since) = self.waiting_since else { return Duration::ZERO };
        now.since(since.max(self.received_at)).saturating_sub(self.stalled_for(now))
    }

    /// Runs a client's periodic check. `is_overdue` means that the node's beacon is late, so
    /// heartbeats must test whether it is alive.
    pub(super) fn check_client(
        &mut self,
        now: Moment,
        awaits_replies: bool,
        is_overdue: bool,
    ) -> Action {
        let stalled = self.discount_stall(now);
        let was_overdue = std::mem::replace(&mut self.was_overdue, is_overdue);
        let became_overdue = is_overdue && !was_overdue;
        if !(self.are_continuous || awaits_replies || is_overdue || self.awaits_echo) {
            self.waiting_since = None;
            if now.since(self.sent_at) < KEEPALIVE_INTERVAL {
                return Action::None;
            }
        }
        let since = self.waiting_since.get_or_insert(now);
        if became_overdue {
            let assumed = OVERDUE_SILENCE.saturating_sub(stalled).as_nanos() as u64;
            *since = Moment(now.0.saturating_sub(assumed)).min(*since);
        }
        // The server echoes only heartbeats, so a client that keeps sending slow requests must send
        // heartbeats too, or it would hear nothing.
        let needs_echo = self.silent_for(now) >= HEARTBEAT_INTERVAL
            && now.since(self.heartbeat_at) >= HEARTBEAT_INTERVAL;
        self.decide(now, became_overdue || needs_echo || self.is_heartbeat_due(now))
    }

    /// Runs a server's periodic check. `has_requests` means that requests have been arriving, so
    /// the client's heartbeat may be queued behind them.
    pub(super) fn check_server(
        &mut self,
        now: Moment,
        has_requests: bool,
        is_writing: bool,
    ) -> Action {
        self.discount_stall(now);
        match self.are_continuous || is_writing {
            true => self.begin_waiting(now),
            false => self.waiting_since = None,
        }
        if now.since(self.received_at) > IDLE_SILENCE_MAX {
            return Action::Close;
        }
        self.decide(now, (self.are_continuous || has_requests) && self.is_heartbeat_due(now))
    }

    fn is_heartbeat_due(&self, now: Moment) -> bool {
        now.since(self.sent_at) >= HEARTBEAT_INTERVAL
    }

    fn decide(&mut self, now: Moment, needs_heartbeat: bool) -> Action {
        if self.silent_for(now) > SILENCE_MAX {
            Action::Close
        } else if needs_heartbeat {
            (self.sent_at, self.heartbeat_at, self.awaits_echo) = (now, now, true);
            Action::SendHeartbeat
        } else {
            Action::None
        }
    }

    /// How long the next check is overdue, which is how long this core was not running.
    fn stalled_for(&self, now: Moment) -> Duration {
        now.since(self.checked_at).saturating_sub(match self.side {
            Side::Client => CLIENT_CHECK_INTERVAL,
            Side::Server => SERVER_CHECK_INTERVAL,
        })
    }

    fn discount_stall(&mut self, now: Moment) -> Duration {
        let stalled = self.stalled_for(now);
        self.received_at = self.received_at.plus(stalled).min(now);
        self.waiting_since = self.waiting_since.map(|since| since.plus(stalled).min(now));
        self.checked_at = now;
        stalled
    }
}
