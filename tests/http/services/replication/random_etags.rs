//! Replication from and to servers that run with `--no-compat`.

use basalt_fixture::requests::{begin, complete, put_part};
use basalt_fixture::world::etag;
use basalt_s3::testing::bytes;

use super::*;

/// Uploads `data` whole as `one`, and in two parts as `two`.
fn upload(world: &World, data: &[u8]) {
    put(world, "one", &[], data);
    let id = begin(world, "two", &[]);
    let (first, second) = data.split_at(data.len() / 2);
    let [first, second] = [(1, first), (2, second)]
        .map(|(number, part)| put_part(world, "two", &id, number, part).header("etag").to_owned());
    assert_eq!(complete(world, "two", &id, &[(1, &first), (2, &second)]).status, 200);
}

#[test]
fn versions_with_random_etags_are_sent_once_and_keep_them() {
    let (sites, data) = (Sites::new(2), bytes(40_000));
    let (here, there) = (&sites.worlds[0], &sites.worlds[1]);
    replicate(here, 1, "");
    upload(&here.beside_with(|settings| settings.skips_md5 = true), &data);
    assert_ne!(here.ask("HEAD", "/bucket/one", &[], b"").header("etag"), etag(&data));
    start_sender(here);
    sites.pass(10);
    assert_eq!([status(here, "one"), status(here, "two")], ["COMPLETED"; 2]);
    assert_eq!(versions(there), versions(here));
    assert_eq!(sites.count("PUT"), 3);
    assert!(there.ask("GET", "/bucket/two", &[], b"").body == data);
}

#[test]
fn parts_are_sent_again_with_their_md5_to_a_target_that_skips_it() {
    for ignores_md5 in [false, true] {
        let (here, there) = (versioned(1), Rc::new(versioned(2)));
        let target = Rc::clone(&there);
        here.connect_to(move |request| {
            let mut answer = deliver(&target, request)?;
            let is_part = request.to.query().is_some_and(|query| query.contains("partNumber"));
            if is_part && (ignores_md5 || !request.headers.contains_key("content-md5")) {
                answer.headers.insert("etag", etag(b"random").parse().ok()?);
            }
            Some(answer)
        });
        replicate(&here, 1, "");
        upload(&here, &bytes(40_000));
        start_sender(&here);
        here.simulation.run_for(Duration::from_secs(10));
        assert_eq!(status(&here, "two") == "COMPLETED", !ignores_md5);
        assert_eq!(there.ask("HEAD", "/bucket/two", &[], b"").status == 200, !ignores_md5);
    }
}
