//! Finishes a write after its acknowledgement: it waits for the remaining drives, and tells all of
//! them that the record is decided.

use std::time::Duration;

use basalt_engine::record::Record;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::units::{Key, SetIndex};
use basalt_net::exchange::Exchange;
use basalt_net::reader::Head;
use basalt_net::update::{Update, WriteIntent};

use super::Registers;
use crate::sets::query::{DriveQuery, HEDGE_DELAY_MAX, HUNG_AFTER, STEP_DEADLINE};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Registers {
    /// Waits for the remaining drives, then sends the certificate to all. If only drives known to
    /// be slow or failing are late, the others get it early: until they have it, every read of the
    /// key must ask all drives.
    pub(super) fn spread_certificate<J>(
        &self,
        set: SetIndex,
        key: Key,
        record: Record,
        mut update: Update<J>,
        mut asked: DriveQuery,
    ) where
        J: Fn(Option<&Head>) -> WriteIntent + 'static,
    {
        // There is no certificate if a takeover of the log decided the record.
        let Some(certificate) = update.certificate() else { return };
        let this = self.clone();
        self.state.uncertified_writes.update(|count| count + 1);
        self.runtime().spawn(async move {
            let start = this.runtime().now();
            for wait in [HEDGE_DELAY_MAX, STEP_DEADLINE] {
                while !update.everywhere() {
                    let next = this.sets().next_answer(&mut asked, start.plus(wait)).await;
                    let Some((drive, reply)) = next else { break };
                    update.on_reply(drive, reply);
                }
                let only_backed_off =
                    !asked.open.is_empty() && asked.open.is_subset(this.sets().backed_off(set));
                if wait == HEDGE_DELAY_MAX && only_backed_off {
                    this.sets().certify_in_background(set, key.clone(), certificate);
                }
            }
            this.sets()
                .certify_written(set, &key, certificate, &record, update.complete_on())
                .await;
            this.state.uncertified_writes.update(|count| count - 1);
            if update.met_closed()
                && let Err(error) = this.reopen_bucket(&key).await
            {
                tracing::debug!(set = set.0, ?key, %error, "drives still refuse the bucket");
            }
        });
    }

    /// Waits until the drives have been sent the certificates of this core's writes, but not for a
    /// hung drive. A node does so before it stops, so that each drive alone shows what was decided.
    pub async fn await_certificates(&self) {
        let deadline = self.runtime().now().plus(HUNG_AFTER);
        while self.state.uncertified_writes.get() > 0 && self.runtime().now() < deadline {
            self.runtime().sleep(POLL_INTERVAL).await;
        }
    }
}
