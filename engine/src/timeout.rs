//! The future of [`Clock::timeout`](crate::seam::Clock::timeout). An `async fn` would store the work
//! twice, and start its timer only at the first poll.

use std::pin::Pin;
use std::task::{Context, Poll};

pin_project_lite::pin_project! {
    pub(crate) struct Timeout<W, S> {
        #[pin]
        pub(crate) work: W,
        #[pin]
        pub(crate) sleep: S,
    }
}

impl<W: Future, S: Future> Future for Timeout<W, S> {
    type Output = Option<W::Output>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        // The work comes first, so that a stalled core does not discard a result that has arrived.
        match this.work.poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => this.sleep.poll(context).map(|_| None),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use crate::seam::Clock;
    use crate::sim::Simulation;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_unfinished_work_times_out() {
        let simulation = Simulation::new(1);
        let clock = simulation.group();
        simulation.block_on(&clock.clone(), async move {
            let (start, mut work) = (clock.now(), pin!(clock.sleep(3 * SECOND)));
            assert_eq!(clock.timeout(SECOND, work.as_mut()).await, None);
            assert_eq!(clock.now().since(start).as_secs(), 1);

            let polled_late = clock.timeout(SECOND, work);
            clock.sleep(5 * SECOND).await;
            assert_eq!(polled_late.await, Some(()));
        });
    }
}
