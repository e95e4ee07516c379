//! Guesses from a bucket's recent downloads whether the next one reads all of an object with small
//! shards. Such a download requests the shards with the digests, and saves a round trip.
//!
//! A wrong guess costs only a few more digests if the object has no small shards. If it has, and
//! the client wants a range or nothing, shards are read in vain, so that case weighs more.

use std::cell::Cell;

use basalt_engine::record::SMALL_SHARD_BYTES_MAX;
use basalt_engine::units::Incarnation;

/// Buckets whose incarnations are equal modulo this share a history.
const HISTORIES: usize = 1024;
const SCORE_MIN: i8 = -8;
const SCORE_MAX: i8 = 4;
/// The score that a download loses if it would have wasted shards.
const WASTE_PENALTY: i8 = 4;
/// With each download, the limit on the length of a shard falls by its value divided by this.
const DECAY_DIVISOR: u32 = 16;

/// What a download would have done with shards that came with the digests.
#[derive(Clone, Copy)]
pub(super) enum ShardUse {
    All {
        shard_bytes: u64,
    },
    Wasted,
    /// The object has no small shards.
    NoShards,
}

#[derive(Clone, Copy, Default)]
struct History {
    /// Shards are requested while this is positive.
    score: i8,
    /// Twice the length of recent shards. Memory is admitted for shards of this length.
    shard_bytes_max: u32,
}

/// One core's history of downloads.
pub(crate) struct ShardGuesses {
    histories: Box<[Cell<History>]>,
    forced: Cell<Option<u32>>,
}

impl Default for ShardGuesses {
    fn default() -> Self {
        Self { histories: vec![Cell::default(); HISTORIES].into(), forced: Cell::new(None) }
    }
}

impl ShardGuesses {
    /// The longest shard to request with the digests; `None` to request none. Only ranges end the
    /// requests for training data, whose samples often alternate with tiny labels.
    pub(super) fn guess(&self, bucket: Incarnation, has_training_data: bool) -> Option<u32> {
        let History { score, shard_bytes_max } = self.history(bucket).get();
        let bytes =
            if shard_bytes_max > 0 { shard_bytes_max } else { SMALL_SHARD_BYTES_MAX as u32 };
        self.forced.get().or((score + i8::from(has_training_data) > 0).then_some(bytes))
    }

    pub(super) fn note(&self, bucket: Incarnation, used: ShardUse) {
        let History { score, shard_bytes_max } = self.history(bucket).get();
        let (score, shard_bytes_max) = match used {
            ShardUse::All { shard_bytes } => (
                (score + 1).min(SCORE_MAX),
                (shard_bytes_max - shard_bytes_max / DECAY_DIVISOR)
                    .max((2 * shard_bytes).min(SMALL_SHARD_BYTES_MAX) as u32),
            ),
            ShardUse::Wasted => ((score - WASTE_PENALTY).max(SCORE_MIN), shard_bytes_max),
            ShardUse::NoShards => (score - i8::from(score > 0), shard_bytes_max),
        };
        self.history(bucket).set(History { score, shard_bytes_max });
    }

    pub(super) fn force(&self, shard_bytes_max: u32) {
        self.forced.set(Some(shard_bytes_max));
    }

    fn history(&self, bucket: Incarnation) -> &Cell<History> {
        &self.histories[(bucket.0 % HISTORIES as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUCKET: Incarnation = Incarnation(1);
    const WHOLE: ShardUse = ShardUse::All { shard_bytes: 10_000 };

    /// How many of these downloads request shards.
    fn guesses(history: &ShardGuesses, downloads: &[ShardUse]) -> usize {
        let guessed = |used: &&ShardUse| {
            let guess = history.guess(BUCKET, false);
            history.note(BUCKET, **used);
            guess.is_some()
        };
        downloads.iter().filter(guessed).count()
    }

    #[test]
    fn the_guessed_shard_size_follows_the_downloads_of_its_bucket() {
        let history = ShardGuesses::default();
        assert_eq!(guesses(&history, &[WHOLE; 100]), 99);
        assert_eq!(
            (history.guess(BUCKET, false), history.guess(Incarnation(2), false)),
            (Some(20_000), None)
        );
        assert_eq!(guesses(&history, &[ShardUse::NoShards; 100]), 4);
        assert_eq!(guesses(&history, &[WHOLE; 100]), 99);
        assert_eq!(guesses(&history, &[ShardUse::Wasted; 100]), 1);
    }

    #[test]
    fn frequent_range_reads_stop_early_shard_requests() {
        let downloads = [WHOLE, WHOLE, ShardUse::Wasted].repeat(100);
        assert_eq!(guesses(&ShardGuesses::default(), &downloads), 2);
    }

    #[test]
    fn the_limit_on_shards_rises_at_once_and_falls_slowly() {
        let history = ShardGuesses::default();
        guesses(&history, &[WHOLE, ShardUse::All { shard_bytes: 60_000 }, WHOLE]);
        assert_eq!(history.guess(BUCKET, false), Some(61_440));
        guesses(&history, &[WHOLE; 20]);
        assert_eq!(history.guess(BUCKET, false), Some(20_000));
    }
}
