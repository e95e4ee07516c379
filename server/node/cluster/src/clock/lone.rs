//! Follows the system clock of a node without peers. A step of more than a day is held back until the
//! operator confirms it, or the clock has kept it for a day.
//!
//! The step is stored, so that a restart does not end the wait.

use std::time::Duration;

use basalt_engine::node_clock::{NodeClock, Times};
use basalt_engine::seam::{Clock, WallMs};
use basalt_sets::warnings::Warning;
use basalt_store::{DAY_MS, Result, Store};
use serde::{Deserialize, Serialize};

use super::difference;

const INTERVAL: Duration = Duration::from_secs(1);
const STEP_MS_MAX: u64 = DAY_MS;
const WAIT_MS: u64 = DAY_MS;
/// The name of the cluster record.
const RECORD: &str = "clock/step";
const SUBJECT: &str = "step";

/// The clock of a node without peers as of `now`.
pub fn new_clock(now: Times) -> NodeClock {
    NodeClock::new(now, STEP_MS_MAX)
}

/// A step that is held back.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Step {
    ahead_ms: i64,
    /// By the clock before the step.
    began_ms: u64,
}

impl Step {
    /// The time without this step, if the system clock still has it and the wait has not ended.
    fn held_time(self, system: WallMs) -> Option<WallMs> {
        let time = system.0.checked_add_signed(self.ahead_ms.checked_neg()?)?;
        (time.abs_diff(self.began_ms) < WAIT_MS).then_some(WallMs(time))
    }
}

/// The step to hold back as of `now`, given the one that was held back before.
fn follow(clock: &NodeClock, now: &Times, before: Option<Step>) -> Option<Step> {
    let is_same = |step: &Step| step.ahead_ms.abs_diff(now.step_ms()) <= STEP_MS_MAX;
    let new = Step { ahead_ms: now.step_ms(), began_ms: now.expected.0 };
    let step = before.filter(is_same).unwrap_or(new);
    if clock.has_stepped(now) && now.expected.0.saturating_sub(step.began_ms) < WAIT_MS {
        return Some(step);
    }
    clock.expect(now, now.system);
    None
}

/// Runs on one core of the node. Nothing expires before it has read the stored step.
pub async fn run(store: Store, clock: NodeClock) {
    let runtime = store.runtime();
    let mut stored = loop {
        match store.values().get(RECORD).await {
            Ok(bytes) => break bytes.and_then(|it| serde_json::from_slice::<Step>(&it).ok()),
            Err(error) => tracing::debug!(%error, "could not read the stored step of the clock"),
        }
        runtime.sleep(INTERVAL).await;
    };
    let now = runtime.times();
    let held = stored.and_then(|step| step.held_time(now.system));
    held.inspect(|time| clock.expect(&now, *time));
    let mut step = stored.filter(|_| held.is_some());
    clock.confirm_alone();
    loop {
        step = follow(&clock, &runtime.times(), step);
        report(&store, step);
        if step != stored {
            match store_step(&store, step).await {
                Ok(()) => stored = step,
                Err(error) => tracing::debug!(%error, "could not store the step of the clock"),
            }
        }
        // Whole seconds share their wake-up with other tasks.
        let period = INTERVAL.as_nanos() as u64;
        runtime.sleep(Duration::from_nanos(period - runtime.now().0 % period)).await;
    }
}

/// Adopts the system clock on the operator's command. Returns the times before that.
pub async fn confirm(store: &Store) -> Result<Times> {
    let now = store.runtime().times();
    if let Some(clock) = store.runtime().node_clock() {
        clock.expect(&now, now.system);
    }
    report(store, None);
    match store_step(store, None).await {
        // The node's own task has removed the record.
        Ok(()) | Err(basalt_store::Error::Conflict) => Ok(now),
        Err(error) => Err(error),
    }
}

async fn store_step(store: &Store, step: Option<Step>) -> Result<()> {
    let before = store.values().get_for_update(RECORD).await?;
    let bytes = step.map(|step| serde_json::json!(step).to_string().into());
    store.values().update(before, bytes).await
}

fn report(store: &Store, step: Option<Step>) {
    let warnings = store.sets().warnings();
    let Some(difference) = step.map(|step| difference(step.ahead_ms)) else {
        if warnings.clear(Warning::Clock, SUBJECT) {
            tracing::info!("the server follows the system clock again");
        }
        return;
    };
    let text = format!(
        "The system clock has stepped, and is now {difference}. Expiry and retention ignore the step \
         for a day. Correct the clock, or run `basalt admin confirm-clock ALIAS` if it is right."
    );
    if warnings.raise(Warning::Clock, SUBJECT, text) {
        tracing::warn!(
            difference,
            "the system clock has stepped, and expiry and retention ignore the step for a day; \
             correct the clock, or run `basalt admin confirm-clock ALIAS` if it is right"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;

    /// Follows a clock that is `ahead_days` ahead at each of the `hours`. Returns how many days the
    /// confirmed time is ahead after each.
    fn confirmed_days(steps: &[(u64, i64)]) -> Vec<i64> {
        let (clock, mut step) = (new_clock(Times::of_system(WallMs(NOW), 0)), None);
        clock.confirm_alone();
        let after = |&(hours, ahead_days): &(u64, i64)| {
            let uptime_ms = hours * 3_600_000;
            let system = WallMs((NOW + uptime_ms).saturating_add_signed(ahead_days * 86_400_000));
            step = follow(&clock, &clock.times(system, uptime_ms), step);
            clock.note_client(basalt_engine::node_clock::Clients::KeepExpected);
            (clock.times(system, uptime_ms).confirmed.0 as i64 - (NOW + uptime_ms) as i64)
                / 86_400_000
        };
        steps.iter().map(after).collect()
    }

    #[test]
    fn a_large_step_is_adopted_after_a_day() {
        assert_eq!(confirmed_days(&[(1, 365), (24, 365), (25, 365)]), [0, 0, 365]);
        assert_eq!(confirmed_days(&[(1, -365), (24, -365), (25, -365)]), [0, 0, -365]);
        assert_eq!(confirmed_days(&[(1, 1)]), [1]);
    }

    #[test]
    fn each_new_step_waits_for_its_own_day() {
        assert_eq!(confirmed_days(&[(1, 3), (24, 365), (25, 365), (48, 365)]), [0, 0, 0, 365]);
        assert_eq!(confirmed_days(&[(1, 365), (2, 0), (24, 365), (25, 365)]), [0; 4]);
    }

    #[test]
    fn a_stored_step_counts_only_while_the_clock_still_has_it() {
        let step = Step { ahead_ms: 9 * DAY_MS.cast_signed(), began_ms: NOW };
        assert_eq!(step.held_time(WallMs(NOW + 9 * DAY_MS + 5)), Some(WallMs(NOW + 5)));
        assert_eq!(step.held_time(WallMs(NOW + 5)), None, "the clock was corrected");
        assert_eq!(step.held_time(WallMs(NOW + 10 * DAY_MS)), None, "the day has passed");
    }
}
