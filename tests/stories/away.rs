//! Stories of a node that is away for a moment, in a cluster that cannot write without it. Each is told over the model of
//! the links, and over the product's own.

use std::time::Duration;

use basalt_engine::seam::Clock;
use basalt_tests::world::fleet;
use basalt_tests::world::story::{Setting, Story, tell};

/// Of shards that ride in the journal, and of shards in three runs.
const SIZES: [usize; 2] = [20_000, 4_300_000];
/// The moments of a PUT at which the node goes.
const MOMENTS: u32 = 12;
/// Until nobody remembers that it was away.
const REST: Duration = Duration::from_secs(20);

fn two_nodes(frames: bool) -> Setting {
    Setting { nodes: 2, cores: 2, frames, segments: 1000, ..Setting::default() }
}

/// What comes of PUTs during which a node stands still, one for each moment, and how long each took.
async fn puts_while_still(
    story: &Story,
    bytes: usize,
    (node, pause): (usize, Duration),
) -> Vec<(Result<(), String>, Duration)> {
    let put = async || {
        story.pass(REST).await;
        let begun = story.world.now();
        (story.put("key", bytes).await, story.world.now().since(begun))
    };
    let (undisturbed, usual) = put().await;
    assert_eq!(undisturbed, Ok(()));
    let mut outcomes = Vec::new();
    for moment in 0..MOMENTS {
        let (machine, world) = (story.machine.clone(), story.world.clone());
        let stop = move || fleet::pause(&machine, &world, node, pause);
        story.world.schedule(REST + usual * moment / MOMENTS, stop);
        outcomes.push(put().await);
        story.pass(pause).await;
    }
    outcomes
}

/// After one second it is suspect, and after three its lanes are cut.
#[test]
fn a_put_waits_for_a_node_that_stands_still() {
    for (frames, pause_ms) in [(false, 1500), (false, 3200), (true, 1500), (true, 3200)] {
        tell(1, two_nodes(frames), async move |story: &Story| {
            let pause = Duration::from_millis(pause_ms);
            for bytes in SIZES {
                let outcomes = puts_while_still(story, bytes, (1, pause)).await;
                let what = format!("{bytes} bytes, {pause:?}, frames: {frames}: {outcomes:?}");
                assert!(outcomes.iter().all(|(outcome, _)| outcome.is_ok()), "{what}");
                assert!(outcomes.iter().any(|(_, took)| *took >= pause), "none was hit: {what}");
                assert_eq!(story.read("key", 1, bytes).await, Ok(()));
            }
        });
    }
}

#[test]
fn a_put_does_not_wait_for_long() {
    for frames in [false, true] {
        tell(1, two_nodes(frames), async move |story: &Story| {
            let outcomes = puts_while_still(story, SIZES[1], (1, Duration::from_secs(60))).await;
            let lacks_drives = |why: &String| why.contains("cannot take the object's bytes");
            assert!(outcomes.iter().any(|(outcome, _)| outcome.as_ref().is_err_and(lacks_drives)));
            let slowest = outcomes.iter().map(|(_, took)| *took).max();
            assert!(slowest < Some(Duration::from_secs(8)), "{outcomes:?}");
        });
    }
}

/// The lane of payload is connected a moment after that of the steps, or before it.
#[test]
fn the_first_put_after_a_start_is_taken() {
    for seed in 0..8 {
        tell(seed, two_nodes(true), async move |story: &Story| {
            for start in 0..10 {
                story.restart().await;
                assert_eq!(story.put("key", SIZES[0]).await, Ok(()), "seed {seed}, start {start}");
            }
        });
    }
}
