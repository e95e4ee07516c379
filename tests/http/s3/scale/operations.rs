//! Counts the drive requests and round trips of each kind of operation. `--nocapture` prints the table.

use basalt_fixture::requests::{begin, complete, delete_all, put_part};
use basalt_fixture::world::{Response, World};
use basalt_s3::testing::CAROL;

use super::{Cost, cost_of, prepare, server};

const TAGS: &[u8] = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>";
const VERSIONING: &[u8] =
    b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const POLICY: &[u8] = br#"{"Version": "2012-10-17", "Statement": {"Effect": "Allow",
    "Principal": {"AWS": "*"}, "Action": "s3:*", "Resource": "arn:aws:s3:::bucket/*"}}"#;
const FEW_BUCKETS: usize = 10;
/// The fewest sets on which a read of a cluster record asks as many sets as it ever does.
const SOME_SETS: u8 = 6;
/// Whether a request needs one more read of a cluster record, from two drives of three sets, varies by chance.
const RECORD_READ: usize = 6;

/// The part of the deployment that an operation has to contact.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Reach {
    /// The sets of its keys, and a read quorum for cluster records.
    Fixed,
    /// Every set, concurrently.
    AllSets,
    /// A page for each thousand buckets.
    AllBuckets,
}

fn costs(sets: u8, buckets: usize) -> Vec<(&'static str, Reach, Cost)> {
    use Reach::{AllBuckets, AllSets, Fixed};
    let world: &World = &server(sets);
    prepare(world, async move |store| {
        for number in 1..buckets {
            store.buckets().create(&format!("carols-{number}")).await.unwrap();
        }
    });
    let mut costs = Vec::new();
    let mut measure = |name, reach, request: &dyn Fn() -> Response| {
        let (cost, response) = cost_of(world, request);
        costs.push((name, reach, cost));
        response
    };
    let source = [("x-amz-copy-source", "bucket/key")];
    for (name, reach, method, target, headers, body) in [
        ("PutObject", Fixed, "PUT", "/bucket/key", &[][..], &b"data"[..]),
        ("GetObject", Fixed, "GET", "/bucket/key", &[], b""),
        ("HeadObject", Fixed, "HEAD", "/bucket/key", &[], b""),
        ("CopyObject", Fixed, "PUT", "/bucket/copy", &source, b""),
        ("PutObjectTagging", Fixed, "PUT", "/bucket/key?tagging", &[], TAGS),
        ("GetObjectTagging", Fixed, "GET", "/bucket/key?tagging", &[], b""),
        ("DeleteObject", Fixed, "DELETE", "/bucket/copy", &[], b""),
        ("CreateMultipartUpload", Fixed, "POST", "/bucket/open?uploads", &[], b""),
        ("ListObjects", AllSets, "GET", "/bucket", &[], b""),
        ("ListObjectVersions", AllSets, "GET", "/bucket?versions", &[], b""),
        ("ListMultipartUploads", AllSets, "GET", "/bucket?uploads", &[], b""),
        ("CreateBucket", AllSets, "PUT", "/new", &[], b""),
        ("HeadBucket", Fixed, "HEAD", "/new", &[], b""),
        ("PutBucketVersioning", AllSets, "PUT", "/new?versioning", &[], VERSIONING),
        ("GetBucketVersioning", Fixed, "GET", "/new?versioning", &[], b""),
        ("PutBucketTagging", AllSets, "PUT", "/new?tagging", &[], TAGS),
        ("GetBucketTagging", Fixed, "GET", "/new?tagging", &[], b""),
        ("DeleteBucket", AllSets, "DELETE", "/new", &[], b""),
        ("PutBucketPolicy", AllSets, "PUT", "/bucket?policy", &[], POLICY),
        ("GetBucketPolicy", Fixed, "GET", "/bucket?policy", &[], b""),
        ("ListBuckets", AllBuckets, "GET", "/", &[], b""),
    ] {
        measure(name, reach, &|| world.ask(method, target, headers, body));
    }
    measure("ListBuckets, user", AllBuckets, &|| world.ask_as(CAROL, "GET", "/", &[], b""));
    measure("GetObject, user", Fixed, &|| world.ask_as(CAROL, "GET", "/bucket/key", &[], b""));
    let (id, aborted) = (begin(world, "parts", &[]), begin(world, "parts", &[]));
    let part = measure("UploadPart", Fixed, &|| put_part(world, "parts", &id, 1, b"data"));
    let upload = |method, id| world.ask(method, &format!("/bucket/parts?uploadId={id}"), &[], b"");
    measure("ListParts", Fixed, &|| upload("GET", &id));
    let parts = [(1, part.header("etag"))];
    measure("CompleteMultipartUpload", Fixed, &|| complete(world, "parts", &id, &parts));
    measure("AbortMultipartUpload", Fixed, &|| upload("DELETE", &aborted));
    measure("DeleteObjects", Fixed, &|| delete_all(world, ["key".to_owned(), "parts".to_owned()]));
    costs
}

#[test]
#[ignore = "slow"]
fn only_listings_and_bucket_changes_cost_more_on_more_sets_and_none_takes_more_round_trips() {
    let [one, some, many] = [1, SOME_SETS, 48].map(|sets| costs(sets, FEW_BUCKETS));
    let mut exceeded = Vec::new();
    println!("| drive requests / round trips | 1 set | {SOME_SETS} sets | 48 sets |");
    for (((name, reach, one), (.., some)), (.., many)) in one.iter().zip(&some).zip(&many) {
        let cells =
            [one, some, many].map(|cost| format!("{} / {}", cost.requests, cost.round_trips));
        println!("| {name} | {} |", cells.join(" | "));
        let factor = if *reach == Reach::AllSets { 48 / usize::from(SOME_SETS) } else { 1 };
        if many.requests > factor * some.requests + RECORD_READ
            || many.round_trips > some.round_trips + 1
        {
            exceeded.push(name);
        }
    }
    assert!(exceeded.is_empty(), "{exceeded:?}");
}

#[test]
#[ignore = "slow"]
fn only_the_list_of_buckets_costs_more_with_more_buckets() {
    let buckets = if std::env::var_os("BASALT_SHORT").is_some() { 1_100 } else { 10_000 };
    let mut exceeded = Vec::new();
    println!("| drive requests / round trips | {FEW_BUCKETS} buckets | {buckets} buckets |");
    for ((name, reach, few), (.., many)) in costs(1, FEW_BUCKETS).into_iter().zip(costs(1, buckets))
    {
        let cells = [few, many].map(|cost| format!("{} / {}", cost.requests, cost.round_trips));
        println!("| {name} | {} |", cells.join(" | "));
        let pages = if reach == Reach::AllBuckets { buckets / 1000 } else { 0 };
        if many.requests > few.requests + RECORD_READ + 2 * pages
            || many.round_trips > few.round_trips + 1 + pages
        {
            exceeded.push(name);
        }
    }
    assert!(exceeded.is_empty(), "{exceeded:?}");
}
