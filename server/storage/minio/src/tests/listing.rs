//! The order, paging and cost of listings.

use std::collections::BTreeSet;

use super::{BUCKET, Fixture, list_all, query, run};
use crate::testing::{Health, Put, layout, plain_layout};
use crate::{After, DriveId, Entry, Error, Kind, ListQuery};

/// Each name, marked if it is not a readable key.
fn names(entries: &[Entry]) -> Vec<String> {
    let name = |entry: &Entry| match entry {
        Entry::Key(key, Ok(it)) if it.versions.is_empty() => {
            format!("{} remains", key.escape_ascii())
        }
        Entry::Key(key, Ok(_)) => key.escape_ascii().to_string(),
        Entry::Key(key, Err(_)) => format!("{} error", key.escape_ascii()),
        Entry::Folder(prefix) => format!("{} folder", prefix.escape_ascii()),
    };
    entries.iter().map(name).collect()
}

fn random_key(random: &mut fastrand::Rng) -> String {
    let names = ["a", "a-", "a-b", "a.b", "a.", "a0", "a--", "a_", "b", "é", "part.1", ".a", "..a"];
    let path = Vec::from_iter((0..random.u8(1..4)).map(|_| random.choice(names).unwrap()));
    path.join("/") + if random.u8(0..4) == 0 { "/" } else { "" }
}

fn model(keys: &BTreeSet<String>, query: &ListQuery) -> Vec<String> {
    let mut all = Vec::new();
    for key in keys.iter().map(String::as_bytes) {
        let Some(rest) = key.strip_prefix(&query.prefix[..]) else { continue };
        let slash = rest.iter().position(|byte| query.folders && *byte == b'/');
        let name = slash.map_or(key, |at| &key[..=query.prefix.len() + at]);
        // A folder is listed if it could have further keys.
        let last = &[name, if slash.is_some() { b"\xff" } else { b"" }].concat()[..];
        let is_listed = match &query.after {
            None => true,
            Some(After::Key(after)) => last > after,
            Some(After::Prefix(after)) => last > after && !last.starts_with(after),
        };
        if is_listed {
            all.push(format!("{}{}", name.escape_ascii(), slash.map_or("", |_| " folder")));
        }
    }
    all.dedup();
    all
}

#[test]
fn listings_match_a_model() {
    for seed in 0..30 {
        let mut random = fastrand::Rng::with_seed(seed);
        let layouts = [plain_layout(), layout(&[(1, 2)]), layout(&[(3, 4), (2, 2)])];
        let layout = &layouts[seed as usize % 3];
        let (mut fixture, mut keys) = (Fixture::new(layout.clone()), BTreeSet::<String>::new());
        fixture.generator.inline_limit = 1;
        for _ in 0..60 {
            let key = random_key(&mut random);
            let is_in = |a: &str, b: &str| a.starts_with(&format!("{}/", b.trim_end_matches('/')));
            if layout.kind == Kind::Erasure
                || !keys.iter().any(|it| is_in(it, &key) || is_in(&key, it))
            {
                let pool = random.usize(..layout.pools.len());
                let put = Put { pool, ..Put::new(&"ab"[random.usize(..2)..]) };
                fixture.generator.put(BUCKET, &key, &put);
                keys.insert(key);
            }
        }
        let of_set = |set| ListQuery { only_set: Some(set), ..query(BUCKET, 5) };
        let sets = (0..layout.set_count()).map(|set| list_all(&fixture.deployment, of_set(set)));
        let by_set = BTreeSet::from_iter(sets.flat_map(|entries| names(&entries)));
        assert_eq!(by_set, BTreeSet::from_iter(model(&keys, &query(BUCKET, 1))));
        if layout.pools.len() > 1 {
            fixture.set_health([1], Health::Offline);
            fixture.drives.set_health(DriveId { set: 1, position: 2 }, Health::Hung);
        }
        for _ in 0..100 {
            let [prefix, after] = [4, 12].map(|longest| {
                let mut bytes = random_key(&mut random).into_bytes();
                bytes.truncate(random.usize(..=longest));
                bytes::Bytes::from(bytes)
            });
            let after = [None, Some(After::Key(after.clone())), Some(After::Prefix(after))];
            let query = ListQuery {
                prefix,
                after: random.choice(after).unwrap(),
                folders: random.bool(),
                ..query(BUCKET, random.choice([1, 2, 7, 1000]).unwrap())
            };
            let (found, mut wanted) =
                (list_all(&fixture.deployment, query.clone()), model(&keys, &query));
            // The folder that the listing starts in may be left out if it has no further key.
            if let Some(after) = &query.after
                && wanted.len() > found.len()
            {
                let rest = keys.iter().filter(|key| !after.covers(key.as_bytes()));
                wanted = model(&rest.cloned().collect(), &query);
            }
            assert_eq!(names(&found), wanted, "seed {seed}: {query:?}");
        }
    }
}

#[test]
fn one_bad_key_or_directory_does_not_fail_a_page() {
    let mut fixture = Fixture::one_set(4);
    for key in ["a", "b", "c/1", "c/2", "d", "e/xl.meta"] {
        fixture.generator.put(BUCKET, key, &Put::new("data"));
    }
    for position in 0..3 {
        fixture.files(position).corrupt("bucket/b/xl.meta", 40);
        fixture.files(position).remove_tree("bucket/d");
    }
    let list = |limit| names(&list_all(&fixture.deployment, query(BUCKET, limit))).join(", ");
    let fail = |position| fixture.files(position).fail_reads(Some(b"bucket/c"));
    (0..2).for_each(fail);
    assert_eq!([list(1), list(9)], ["a, b error, c/1, c/2, d remains, e/xl.meta"; 2]);
    (2..4).for_each(fail);
    assert_eq!([list(1), list(9)], ["a, b error, c error, c/ error, d remains, e/xl.meta"; 2]);
    fixture.set_health(0..3, Health::Offline);
    assert!(matches!(run(fixture.deployment.list(&query(BUCKET, 9))), Err(Error::Unavailable(_))));
}

#[test]
fn a_key_in_the_wrong_set_is_reported_and_not_served() {
    let mut fixture = Fixture::new(layout(&[(2, 2)]));
    let home = fixture.put(Put::new("data")).set;
    for position in 0..2 {
        let [from, to] =
            [home, 1 - home].map(|set| fixture.generator.files(DriveId { set, position }));
        to.write(super::META, from.content(super::META).unwrap());
        from.remove_file(super::META);
    }
    let listed = list_all(&fixture.deployment, query(BUCKET, 9));
    let [Entry::Key(_, Ok(object))] = &listed[..] else { panic!("{listed:?}") };
    assert!(object.versions.is_empty() && object.doubt.is_some());
}

#[test]
fn a_large_directory_is_scanned_once_per_window_and_restored_files_appear() {
    let mut fixture = Fixture::one_set(1);
    let mut keys =
        Vec::from_iter((0..3000).map(|it| format!("d/{}{}", it / 3, ["", "-", "/"][it % 3])));
    keys.sort();
    let files = fixture.files(0);
    let fill = |fixture: &mut Fixture| {
        keys.iter().for_each(|key| _ = fixture.generator.put(BUCKET, key, &Put::new("a")));
    };
    fill(&mut fixture);
    let (mut page_query, mut listed) = (query(BUCKET, 10), Vec::new());
    while listed.len() < keys.len() {
        let page = run(fixture.deployment.list(&page_query)).unwrap();
        listed.extend(names(&page.entries));
        files.remove_tree(crate::path::key_directory(BUCKET, listed.last().unwrap().as_bytes()));
        page_query.after = page.next;
    }
    assert_eq!(listed, keys);
    assert!(files.names_read() < 8 * 3000, "{} names for 300 pages", files.names_read());

    let some = ListQuery { prefix: "d/1".into(), ..query(BUCKET, 10) };
    assert!(list_all(&fixture.deployment, some.clone()).len() < 333);
    let before = files.names_read();
    run(fixture.deployment.list(&some)).unwrap();
    assert!(files.names_read() - before < 300, "an unchanged directory is scanned again");
    fill(&mut fixture);
    assert_eq!(list_all(&fixture.deployment, some).len(), 333);
    assert_eq!(names(&list_all(&fixture.deployment, query(BUCKET, 10))), keys);
}

#[test]
fn empty_directories_give_short_pages() {
    let mut fixture = Fixture::one_set(2);
    (0..9000).for_each(|number| fixture.files(0).create_dir(format!("bucket/{number}")));
    fixture.put(Put::new("data"));
    let first = run(fixture.deployment.list(&query(BUCKET, 10))).unwrap();
    assert!(first.entries.is_empty() && first.next.is_some());
    let rest = ListQuery { after: first.next, ..query(BUCKET, 10) };
    assert_eq!(names(&list_all(&fixture.deployment, rest)), ["key"]);
}
