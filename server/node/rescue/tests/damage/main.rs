//! Damages, truncates and removes drives and mixes their ages. Every object whose record and enough
//! shards remain must come back, and no wrong byte may.

mod deployment;
mod remains;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use basalt_engine::drive::rescue::RescuedDrive;
use basalt_engine::seam::{Clock, Spawn};
use basalt_engine::sim::{Prng, SimRuntime, SimStorage, Simulation, check_seeds, scaled};
use basalt_engine::units::Keyspace;
use basalt_rescue::{Finding, GivenDrive, Rescue, Severity};
use basalt_store::testing::minio::list_all;
use basalt_store::{ObjectInfo, Span, Store, VersionName};
use bytes::Bytes;

use deployment::{History, Shape, VERSIONED, Write};
use remains::{Image, Remains};

const MEMORY_BYTES: u64 = 16 << 20;

/// How often each outcome occurred. It shows that the seeds reach all of them.
type Outcomes = RefCell<BTreeMap<&'static str, u64>>;

#[test]
fn surviving_objects_are_rescued_from_one_drive() {
    check("surviving_objects_are_rescued_from_one_drive", Shape { sets: 1, width: 1 }, 20);
}

#[test]
fn surviving_objects_are_rescued_from_four_drives() {
    check("surviving_objects_are_rescued_from_four_drives", Shape { sets: 1, width: 4 }, 10);
}

#[test]
#[ignore = "slow"]
fn surviving_objects_are_rescued_from_four_sets() {
    check("surviving_objects_are_rescued_from_four_sets", Shape { sets: 4, width: 4 }, 2);
}

/// Each seed writes one history, and rescues several selections of its drives.
fn check(name: &str, shape: Shape, seeds: u64) {
    let outcomes = Rc::new(Outcomes::default());
    check_seeds(name, scaled(seeds), |seed| {
        let (simulation, mut prng) = (Simulation::new(seed), Prng::new(seed));
        let history = Rc::new(History::write(&simulation, shape, &mut prng));
        for _ in 0..6 {
            let runtime = simulation.group();
            let round =
                rescue(runtime.clone(), Rc::clone(&history), prng.fork(), Rc::clone(&outcomes));
            simulation.block_on(&runtime, round);
            runtime.stop();
        }
    });
    if std::env::var_os("BASALT_SEED").is_none() {
        for outcome in ["newest", "earlier", "gone", "version"] {
            assert!(
                outcomes.borrow().contains_key(outcome),
                "no object was {outcome}: {outcomes:?}"
            );
        }
    }
}

async fn rescue(runtime: SimRuntime, history: Rc<History>, mut prng: Prng, outcomes: Rc<Outcomes>) {
    let (mut remains, mut given, mut disks) = (Remains::default(), Vec::new(), Vec::new());
    for image in Image::select(&history, &mut prng) {
        let name = image.damage(&runtime, &mut prng, &mut remains).await;
        disks.push((image.disk.counts(), image.disk.clone()));
        if let Ok(drive) =
            RescuedDrive::open(image.disk.open(&runtime), MEMORY_BYTES, &|_| ()).await
        {
            given.insert(prng.index(given.len() + 1), GivenDrive { name, drive });
        }
    }
    let names = Vec::from_iter(given.iter().map(|it| it.name.clone()));
    let rescue = Rescue::open(runtime.clone().into(), given, None, MEMORY_BYTES).await;
    let rescue: Rc<Rescue<SimStorage>> = Rc::new(rescue.expect("one deployment"));
    let report = Rc::new(RefCell::new(Vec::new()));
    let add = |report: Rc<RefCell<Vec<Finding>>>| move |it| report.borrow_mut().push(it);
    rescue.recover_buckets(&[], &add(Rc::clone(&report))).await;
    rescue.survey(true, &add(Rc::clone(&report)), &|_| ()).await;
    let (watched, add_later) = (Rc::clone(&rescue), add(Rc::clone(&report)));
    runtime.spawn(async move { watched.watch_reads(&add_later).await });

    let store = rescue.store();
    let check = Check { runtime, store, remains, report, names, outcomes };
    for (name, incarnation) in &history.buckets {
        let lost_name = format!("lost-bucket-{:016x}", incarnation.0);
        let (bucket, listed) = match list_all(store, name, None, 7).await {
            Ok(listed) => (*name, listed),
            Err(_) => (&*lost_name, list_all(store, &lost_name, None, 7).await.unwrap_or_default()),
        };
        let is_written = |key: &String| history.keys.contains_key(&(*name, key.clone()));
        assert!(listed.iter().all(|(key, _)| is_written(key)), "{listed:?}");
        for ((_, key), writes) in history.keys.iter().filter(|((of, _), _)| of == name) {
            let is_listed = listed.iter().any(|(listed, _)| listed == key);
            check.current(bucket, key, writes, is_listed, *name == VERSIONED).await;
            for write in writes.iter().filter(|_| *name == VERSIONED) {
                check.version(bucket, key, write).await;
            }
        }
    }
    for (before, disk) in disks {
        let after = disk.counts();
        assert_eq!((after.writes, after.flushes), (before.writes, before.flushes));
    }
}

struct Check<'a> {
    runtime: SimRuntime,
    store: &'a Store,
    remains: Remains,
    report: Rc<RefCell<Vec<Finding>>>,
    names: Vec<String>,
    outcomes: Rc<Outcomes>,
}

impl Check<'_> {
    /// Reads an object. What a failing read has delivered must be right too.
    async fn read(
        &self,
        (bucket, key): (&str, &str),
        version: Option<VersionName>,
        writes: &[Write],
    ) -> basalt_store::Result<usize> {
        let all = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
        let name = Bytes::from(key.to_owned());
        let (info, body) = self.store.objects().get(bucket, &name, version, all).await?;
        let is_it = |it: &Write| it.object.as_ref().is_some_and(|(of, _)| of.etag == info.etag);
        let at = writes.iter().position(is_it).expect("it was written under this key");
        let (mut rest, mut body) = (writes[at].body(), body.expect("bytes were selected"));
        while let Some(bytes) = basalt_store::Body::next(&mut body).await? {
            assert!(rest.starts_with(&bytes), "wrong bytes in {}", self.describe(bucket, key));
            rest = &rest[bytes.len()..];
        }
        assert!(rest.is_empty(), "a short body in {}", self.describe(bucket, key));
        Ok(at)
    }

    async fn current(
        &self,
        bucket: &str,
        key: &str,
        writes: &[Write],
        is_listed: bool,
        is_versioned: bool,
    ) {
        let served = self.read((bucket, key), None, writes).await;
        let has_record = |it: &Write| self.remains.has_record(Keyspace::Objects, it);
        let newest = writes.iter().rposition(has_record);
        let whole = writes.iter().rposition(|it| has_record(it) && self.remains.has_shards(it));
        let context =
            || format!("{served:?} of {whole:?}, {newest:?}: {}", self.describe(bucket, key));

        let later = &writes[whole.map_or(0, |at| at + 1)..];
        let may_be_deleted = later.iter().any(|it| it.object.is_none());
        // A version whose data is corrupt stays the current one. The others are read by their ids.
        let may_be_hidden = is_versioned && !later.is_empty();
        match served {
            Ok(at) => assert!(Some(at) >= whole && is_listed, "{}", context()),
            Err(_) => assert!(whole.is_none() || may_be_deleted || may_be_hidden, "{}", context()),
        }

        let at = served.as_ref().ok().copied();
        let is_deleted = writes[newest.unwrap_or(0)..].iter().any(|it| it.object.is_none());
        if at < newest && (at.is_some() || !is_deleted) {
            self.runtime.sleep(Duration::from_secs(1)).await;
            let subject = Finding::object(bucket, key.as_bytes(), None);
            let names_it = |it: &Finding| it.subject == subject && it.severity > Severity::Note;
            assert!(self.report.borrow().iter().any(names_it), "not reported: {}", context());
        }
        self.count(match at {
            Some(at) if at + 1 == writes.len() => "newest",
            Some(_) => "earlier",
            None if is_deleted => "deleted",
            None => "gone",
        });
    }

    async fn version(&self, bucket: &str, key: &str, write: &Write) {
        let Some((written, _)) = &write.object else { return };
        let read = self.read((bucket, key), written.name, std::slice::from_ref(write)).await;
        if self.remains.has_record(Keyspace::Versions, write) && self.remains.has_shards(write) {
            assert!(
                read.is_ok(),
                "{read:?} for {:?}: {}",
                written.name,
                self.describe(bucket, key)
            );
            self.count("version");
        }
    }

    fn count(&self, outcome: &'static str) {
        *self.outcomes.borrow_mut().entry(outcome).or_default() += 1;
    }

    fn describe(&self, bucket: &str, key: &str) -> String {
        let report = self.report.borrow();
        let is_relevant = |it: &&Finding| !it.subject.starts_with('"') || it.subject.contains(key);
        let lines = Vec::from_iter(report.iter().filter(is_relevant).map(Finding::to_string));
        format!("{bucket}/{key}\n{}\n{}", self.names.join("\n"), lines.join("\n"))
    }
}
