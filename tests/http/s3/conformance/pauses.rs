//! Readers that pause, as training loops do between two batches.

use std::time::Duration;

use basalt_fixture::world::{World, world};
use basalt_s3::testing::{Pipe, bytes};

const MINUTE: Duration = Duration::from_secs(60);

/// Begins to read, and takes nothing of it.
fn begin(world: &World, target: &str) -> Pipe {
    let pipe = world.begin("GET", target, &[], b"");
    pipe.block();
    pipe
}

#[test]
fn a_paused_download_resumes() {
    let world = world();
    let data = bytes(20 << 20);
    assert_eq!(world.ask("PUT", "/bucket/key", &[], &data).status, 200);
    let readers = [begin(&world, "/bucket/key"), begin(&world, "/bucket/key")];
    world.simulation.run_for(MINUTE);
    // Whatever becomes of the object: what was begun ends.
    assert_eq!(world.ask("DELETE", "/bucket/key", &[], b"").status, 204);
    for pipe in readers {
        world.simulation.run_for(10 * MINUTE);
        pipe.unblock();
        let answer = world.answer(&pipe, false);
        assert!(answer.status == 200 && answer.body == data, "{}", answer.body.len());
        pipe.close();
    }
}

#[test]
fn paused_downloads_do_not_block_a_new_one() {
    let world = world();
    let data = bytes(20 << 20);
    assert_eq!(world.ask("PUT", "/bucket/key", &[], &data).status, 200);
    let readers: Vec<Pipe> = (0..20).map(|_| begin(&world, "/bucket/key")).collect();
    world.simulation.run_for(2 * MINUTE);
    let answer = world.ask("GET", "/bucket/key", &[], b"");
    assert!(answer.status == 200 && answer.body == data, "{}", answer.status);
    readers.iter().for_each(Pipe::close);
}
