//! Random requests from several clients at once, with orderly and disorderly restarts between:
//! after each, the drive knows exactly what the model does.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_engine::record::Kind;
use basalt_engine::request::{Reply, Request};
use basalt_engine::sim::{Prng, check_seeds, scaled};
use basalt_engine::units::{Incarnation, Keyspace};
use basalt_engine::usage::Usage;
use futures_util::future::join_all;

use crate::client::{Client, EVERYTHING, Mix, REDUNDANT, check_payload};
use crate::model::Model;
use crate::support::{
    SimDrive, audit, digest, formatted_disk, make_redundant, orphans, with_drive,
};

/// What all clients together know.
async fn check_all(drive: &Rc<SimDrive>, clients: &[Client]) {
    let mut expected_orphans = Vec::new();
    for client in clients {
        check_model(drive, &client.model).await;
        expected_orphans.extend(client.model.orphans());
    }
    expected_orphans.sort();
    assert_eq!(orphans(drive).await, expected_orphans);
    check_usage(drive, clients).await;
}

/// The bucket has what its keys have.
async fn check_usage(drive: &Rc<SimDrive>, clients: &[Client]) {
    let keys = clients.iter().flat_map(|client| &client.model.keys);
    let decided = keys.filter_map(|(key, state)| Some((key, state.head()?.1)));
    let objects = decided.filter(|(key, _)| key.space() == Keyspace::Objects);
    let live = objects.filter(|(_, record)| record.kind() == Kind::Data);
    let mut expected = BTreeMap::<Incarnation, Usage>::new();
    for (key, record) in live {
        let one = Usage { objects: 1, versions: 1, markers: 0, bytes: record.size() };
        let bucket = expected.entry(key.bucket()).or_default();
        *bucket = bucket.plus(one);
    }
    let reply = drive.handle(Request::Usage { after: None, limit: 10 }).await;
    let Reply::Usage { buckets, more: false } = reply else { panic!("{reply:?}") };
    assert_eq!(buckets, Vec::from_iter(expected));
}

async fn check_model(drive: &Rc<SimDrive>, model: &Model) {
    for key in model.keys.keys() {
        assert_eq!(digest(drive, key).await, model.digest(key), "{key:?}");
    }
    for (payload, (_, shape)) in &model.held {
        check_payload(drive, *payload, *shape).await;
    }
}

#[test]
fn the_drive_matches_the_model() {
    compare_with_model("the_drive_matches_the_model", EVERYTHING);
}

#[test]
fn a_single_drive_matches_the_model() {
    compare_with_model("a_single_drive_matches_the_model", REDUNDANT);
}

fn compare_with_model(name: &str, mix: Mix) {
    check_seeds(name, scaled(60), |seed| {
        let disk = formatted_disk(seed);
        if mix.is_redundant {
            make_redundant(&disk);
        }
        let mut clients: Vec<Client> =
            (0..3).map(|number| Client::new(number, seed, mix, Rc::new(|| 0))).collect();
        let mut prng = Prng::new(seed);
        for restart in 0..8 {
            let (steps, orderly) = (prng.below(60), prng.coin());
            clients.iter_mut().for_each(|client| client.model.marked_corrupt.clear());
            clients = with_drive(&disk, seed << 8 | restart, move |drive, _| async move {
                check_all(&drive, &clients).await;
                let acting = clients.into_iter().map(|mut client| {
                    let drive = Rc::clone(&drive);
                    async move {
                        for _ in 0..steps {
                            client.act(&drive).await;
                        }
                        client
                    }
                });
                let clients = join_all(acting).await;
                check_all(&drive, &clients).await;
                if orderly {
                    drive.close().await.expect("the disk is well");
                } else {
                    // What needs no answer becomes durable with a change that does.
                    drive.checkpoint().await.expect("the disk is well");
                }
                clients
            });
            audit(&disk);
        }
    });
}
