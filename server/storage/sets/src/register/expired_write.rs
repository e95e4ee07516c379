//! Resolves a write whose record was in flight across two generation changes. Its key may have been
//! deleted and purged since, so the write must not rely on its first read. This module gathers a new
//! read and the late replies to its proposals.

use basalt_engine::units::{Key, SetIndex};
use basalt_net::possible_accepts::{EndedRound, PossibleAccepts};
use basalt_net::reader::Head;
use basalt_net::update::{RereadOutcome, Update, WriteIntent};

use super::Registers;
use crate::error::Result;
use crate::sets::query::{DriveQuery, STEP_DEADLINE};

impl Registers {
    /// `late` has the requests whose replies were not awaited.
    pub(super) async fn resolve_expired_write<J: Fn(Option<&Head>) -> WriteIntent>(
        &self,
        (set, key): (SetIndex, &Key),
        update: &mut Update<J>,
        accepts: &mut PossibleAccepts,
        late: Vec<(EndedRound, DriveQuery)>,
    ) -> Result<RereadOutcome> {
        let sets = self.sets();
        for (round, mut asked) in late {
            let deadline = asked.sent.plus(STEP_DEADLINE);
            while let Some((_, reply)) = sets.next_answer(&mut asked, deadline).await {
                accepts.note_late_reply(round, &reply);
            }
        }
        let found = self.read_key_here(set, key).await?.found;
        Ok(update.reread(&found, accepts.may_be_chosen(sets.quorums(set), &sets.map(set))))
    }
}
