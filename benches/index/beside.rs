//! fjall with the same keys and records: the index alone, without payloads, in batches that are flushed as a drive's
//! are. It reads through the kernel's page cache, which is not counted as its memory.

use std::time::Instant;

use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use crate::Plan;
use crate::drive::WRITERS;
use crate::meter::{Meter, ROUND, ROUNDS, heading, tell};
use crate::objects::{key, mixed, record};

pub(crate) fn measure(plan: &Plan) {
    let path = plan.directory.join("bench-index.fjall");
    std::fs::create_dir(&path).expect("nothing of that name is there");
    let open = || -> (Database, Keyspace) {
        let store = Database::builder(&path).cache_size(plan.memory_bytes * 3 / 4).open();
        let store = store.expect("it opens");
        let options = || KeyspaceCreateOptions::default().max_memtable_size(plan.memory_bytes / 8);
        let keys = store.keyspace("keys", options).expect("it opens");
        (store, keys)
    };
    let mut had = 0;
    for &size in &plan.sizes {
        heading("fjall", size);
        let ((store, keys), meter) = (open(), Meter::start());
        for first in (had..size).step_by(WRITERS) {
            let mut batch = store.batch().durability(Some(PersistMode::SyncData));
            for number in (first..size).take(WRITERS) {
                let key = key(number);
                assert!(!keys.contains_key(key.as_bytes()).expect("it reads"));
                batch.insert(&keys, key.as_bytes(), &record(number).bytes()[..]);
            }
            batch.commit().expect("it writes");
        }
        tell("PUT", &mut [meter.cost(size - had)]);
        drop((keys, store));
        let started = Instant::now();
        let (_store, keys) = open();
        println!(
            "opens in {:.2} s; {} B for each key",
            started.elapsed().as_secs_f64(),
            keys.disk_space() / size
        );
        ask(&keys, size);
        had = size;
    }
    std::fs::remove_dir_all(path).expect("it is there");
}

fn ask(keys: &Keyspace, size: u64) {
    let mut drawn = (0..).map(|number| mixed(number) % size);
    for (name, from) in [("HEAD", 0), ("HEAD, not there", size)] {
        let mut rounds = [(); 1 + ROUNDS].map(|()| {
            let (meter, mut done) = (Meter::start(), 0);
            for number in drawn.by_ref().take_while(|_| meter.started.elapsed() < ROUND) {
                let found = keys.get(key(from + number).as_bytes()).expect("it reads");
                assert_eq!(found.is_some(), from == 0);
                done += 1;
            }
            meter.cost(done)
        });
        tell(name, &mut rounds[1..]);
    }
    let meter = Meter::start();
    let listed = keys.iter().filter_map(|row| row.into_inner().ok()).count();
    assert_eq!(listed as u64, size, "every key is listed");
    tell("LIST, keys", &mut [meter.cost(size)]);
}
