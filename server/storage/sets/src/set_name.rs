//! Names an erasure set in messages as `mc` does: counted from 1 within its pool.
//!
//! The pools are process-wide, because errors are formatted far from the node's configuration. Only texts depend on them.

use std::sync::OnceLock;

use basalt_engine::units::SetIndex;

static SETS_PER_POOL: OnceLock<Vec<usize>> = OnceLock::new();

static UNLISTED: OnceLock<Vec<SetIndex>> = OnceLock::new();

/// Records the removed sets that the command line leaves out.
pub fn init_unlisted(sets: Vec<SetIndex>) {
    UNLISTED.get_or_init(|| sets);
}

/// Records how many sets each pool has. Pools do not change while a process runs.
pub fn init(sets_per_pool: &[usize]) {
    SETS_PER_POOL.get_or_init(|| sets_per_pool.to_vec());
}

/// `set 2`, or `set 2 of pool 3` if there are several pools.
pub fn of(set: SetIndex) -> String {
    let Err(before) = UNLISTED.get().map_or(Err(0), |sets| sets.binary_search(&set)) else {
        return "set of a removed pool".to_owned();
    };
    in_pools(SetIndex(set.0 - before as u16), SETS_PER_POOL.get().map_or(&[], Vec::as_slice))
}

fn in_pools(set: SetIndex, sets_per_pool: &[usize]) -> String {
    let (number, mut before) = (usize::from(set.0) + 1, 0);
    for (pool, sets) in (1..).zip(sets_per_pool) {
        if sets_per_pool.len() > 1 && number <= before + sets {
            return format!("set {} of pool {pool}", number - before);
        }
        before += sets;
    }
    format!("set {number}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sets_count_from_one_within_their_pool() {
        assert_eq!(in_pools(SetIndex(1), &[2]), "set 2");
        assert_eq!(in_pools(SetIndex(1), &[2, 3]), "set 2 of pool 1");
        assert_eq!(in_pools(SetIndex(2), &[2, 3]), "set 1 of pool 2");
        assert_eq!(in_pools(SetIndex(4), &[2, 3]), "set 3 of pool 2");
    }
}
