//! Lists and reads small objects at a replication target, for the Iceberg catalog.

use basalt_encoding::percent::encoded;
use basalt_iam::identity::RemoteTarget;
use basalt_s3::bucket::replication::config::TargetReader;
use basalt_s3::xml;
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http::Method;

use crate::remote::{Remote, RemoteCall, RemoteClient};

const PAGE_BYTES_MAX: usize = 2 << 20;
/// Bounds the time and memory for a target whose listing does not end.
const PAGES_MAX: usize = 1000;

impl TargetReader for RemoteClient {
    fn list<'a>(
        &'a self,
        target: &'a RemoteTarget,
        folder: &'a str,
    ) -> LocalBoxFuture<'a, Result<Vec<String>, String>> {
        Box::pin(async move {
            let (remote, mut names, mut from) =
                (Remote { client: self, target }, Vec::new(), String::new());
            for _ in 0..PAGES_MAX {
                let query = format!("{from}delimiter=%2F&list-type=2&prefix={}", encoded(folder));
                let mut call = RemoteCall::of_object(Method::GET, &Bytes::new(), query);
                call.answer_bytes_max = PAGE_BYTES_MAX;
                let body = remote.ask(call).await.map_err(|error| error.to_string())?.body;
                let page = xml::parse(&body, "ListBucketResult").map_err(|error| error.message)?;
                let entries = page.children.iter();
                let listed =
                    entries.filter_map(|it| it.child_text("Key").or(it.child_text("Prefix")));
                names.extend(listed.map(str::to_owned));
                match page.child_text("NextContinuationToken").filter(|token| !token.is_empty()) {
                    Some(token) => from = format!("continuation-token={}&", encoded(token)),
                    None => return Ok(names),
                }
            }
            Err(format!("the listing of {folder} has more than {PAGES_MAX} pages"))
        })
    }

    fn get<'a>(
        &'a self,
        target: &'a RemoteTarget,
        key: &'a str,
    ) -> LocalBoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            let call = RemoteCall::of_object(Method::GET, &key.to_owned().into(), String::new());
            let answer = Remote { client: self, target }.ask(call).await;
            answer.map(|answer| answer.body).map_err(|error| error.to_string())
        })
    }
}
