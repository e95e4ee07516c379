//! Lets a background job skip a key range that too few drives can list. It requests ever shorter
//! pages until the first key fails. Drives cannot report where the unreadable range ends, so the
//! end is found by bisection.

use basalt_engine::request::ListAfter;
use basalt_engine::units::{KEY_BYTES_MAX, Key};

use super::Range;
use crate::error::{Error, Result};
use crate::register::Registers;

/// Bisection positions are this many bytes longer than the last listed key.
const FURTHER_BYTES: usize = 64;

impl Range {
    /// Prepares to continue after the page following `after` has failed. Fails if the range does
    /// not skip failures, or if its end cannot be listed either, which means that the set is
    /// unavailable.
    pub(crate) async fn skip_failure(
        &mut self,
        registers: &Registers,
        after: Option<ListAfter>,
        error: Error,
    ) -> Result<()> {
        let skip_log = self.skip_log.clone().filter(|_| matches!(error, Error::Unavailable { .. }));
        let Some(skip_log) = skip_log else { return Err(error) };
        let failed_keys = self.page_keys.min(self.narrowed_to);
        if failed_keys > 1 {
            (self.narrowed_to, self.next) = (failed_keys.div_ceil(8), Some(after));
            return Ok(());
        }
        let (last, fill) = match after {
            Some(ListAfter::Key(key)) if key > self.prefix => (key, 0),
            Some(ListAfter::Prefix(key)) if key >= self.prefix => (key, 0xff),
            _ => (self.prefix.clone(), 0),
        };
        let padded = |key: &Key, fill: u8| {
            let mut bytes = key.as_bytes().to_vec();
            bytes.resize((last.as_bytes().len() + FURTHER_BYTES).min(KEY_BYTES_MAX), fill);
            bytes
        };
        let (mut fails, mut lists) = (padded(&last, fill), padded(&self.prefix, 0xff));
        self.pages(registers, Some(position(&lists))).await?;
        while let Some(middle) = between(&fails, &lists) {
            match self.pages(registers, Some(position(&middle))).await {
                Ok(_) => lists = middle,
                Err(_) => fails = middle,
            }
        }
        self.next = Some(Some(position(&lists)));
        skip_log
            .add(registers, &last, &format!("the keys after this one cannot be listed: {error}"))
            .await;
        Ok(())
    }
}

fn position(bytes: &[u8]) -> ListAfter {
    ListAfter::Key(Key::from_stored(bytes).expect("it lies between two keys"))
}

/// The mean of two big-endian numbers of one length, if it is above `low`.
fn between(low: &[u8], high: &[u8]) -> Option<Vec<u8>> {
    let (mut mean, mut carry) = (vec![0; low.len()], 0);
    for (digit, (low, high)) in mean.iter_mut().zip(low.iter().zip(high)).rev() {
        [carry, *digit] = (u16::from(*low) + u16::from(*high) + u16::from(carry)).to_be_bytes();
    }
    for digit in &mut mean {
        (*digit, carry) = (carry << 7 | *digit >> 1, *digit & 1);
    }
    (mean.as_slice() > low).then_some(mean)
}
