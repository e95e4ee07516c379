//! The budget for hedged requests, which are sent because a reply is late. Hedging worsens an
//! overload, so it is limited to a small share of all requests.

/// One hedged request is allowed for this many required ones.
const SHARE: usize = 20;
/// The most hedged requests that the budget can save up.
const BURST: usize = 200;

/// The budget of one core, a token bucket that starts full.
#[derive(Clone, Copy, Debug)]
pub struct HedgeBudget {
    /// The remaining hedged requests, in units of `1 / SHARE`.
    left: usize,
}

impl Default for HedgeBudget {
    fn default() -> Self {
        Self { left: BURST * SHARE }
    }
}

impl HedgeBudget {
    /// Adds budget for required requests.
    pub fn earn(&mut self, requests: usize) {
        self.left = (self.left + requests).min(BURST * SHARE);
    }

    /// Spends budget on hedged requests, if enough is left.
    pub fn spend(&mut self, requests: usize) -> bool {
        let left = self.left.checked_sub(requests * SHARE);
        self.left = left.unwrap_or(self.left);
        left.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_the_burst_one_request_in_twenty_may_be_extra() {
        let mut budget = HedgeBudget::default();
        budget.earn(1_000);
        assert!(budget.spend(BURST));
        assert!(!budget.spend(1));
        let extra = (0..10_000).filter(|_| {
            budget.earn(1);
            budget.spend(1)
        });
        assert_eq!(extra.count(), 500);
    }
}
