//! Requests and file removal for tests of a takeover from MinIO.

use basalt_minio::testing::MemoryFiles;
use basalt_sets::wrapping::WrappingKeys;
use bytes::{Bytes, BytesMut};
use futures_util::future::LocalBoxFuture;

use crate::minio::Removal;
use crate::{
    Body, BytesSource, CustomerKey, List, ListVersions, Listed, ListedVersion, ObjectInfo, Put,
    RequestedEncryption, Result, Span, Store, VersionName, Versioning, Written,
};

/// The SSE-C key that [`read`] sends.
pub const CUSTOMER_KEY: [u8; 32] = [9; 32];

pub fn wrapping_keys() -> WrappingKeys {
    WrappingKeys::new([7; 32], Vec::new()).named("test-key")
}

pub type RemovalStep = Box<dyn Fn(&MemoryFiles)>;

/// The file operations of a removal, in their order.
pub fn removal_steps(removal: Removal) -> Vec<RemovalStep> {
    let keys = match removal {
        Removal::Keys(keys) => keys,
        // The steps below remove a file together with its empty directories.
        Removal::EmptyDirectories(_) => Vec::new(),
        Removal::Uploads => {
            return vec![Box::new(|files| _ = files.remove_tree(".minio.sys/multipart"))];
        }
    };
    let data = keys.iter().flat_map(|key| &key.data);
    let remove = |path: Bytes| -> RemovalStep {
        Box::new(move |files| {
            files.remove_file(&path);
            let slashes: Vec<usize> = (0..path.len()).filter(|at| path[*at] == b'/').collect();
            slashes[1..].iter().rev().for_each(|end| _ = files.remove_empty_dir(&path[..*end]));
        })
    };
    data.chain(keys.iter().flat_map(|key| &key.metadata)).cloned().map(remove).collect()
}

/// The files of objects on one drive.
pub fn object_files(files: &MemoryFiles) -> Vec<Bytes> {
    files.paths().into_iter().filter(|path| !path.starts_with(b".minio.sys")).collect()
}

pub async fn import(store: &Store, buckets: &[(&str, Versioning)]) -> Result<()> {
    store.minio().begin_import().await?;
    for (name, versioning) in buckets {
        store.buckets().import_from_minio(name, 1, *versioning, Default::default(), None).await?;
    }
    store.minio().finish_import().await
}

pub async fn put(store: &Store, bucket: &str, key: &str, body: Bytes) -> Result<Written> {
    let (class, metadata, tags, condition) = Default::default();
    let (bucket, key, size) = (bucket.to_owned(), key.to_owned().into(), body.len() as u64);
    let put = Put { bucket, key, size, class, metadata, tags, condition };
    Box::pin(store.objects().put(put, &mut BytesSource::new(body))).await
}

pub fn read<'a>(
    store: &'a Store,
    bucket: &'a str,
    key: &'a str,
    version: Option<VersionName>,
) -> LocalBoxFuture<'a, Result<(ObjectInfo, Bytes)>> {
    Box::pin(async move {
        let store =
            store.with_encryption(Some(RequestedEncryption::Customer(CustomerKey(CUSTOMER_KEY))));
        let all = |info: &ObjectInfo| Some(Span { start: 0, end: info.size });
        let (info, body) =
            store.objects().get(bucket, &key.to_owned().into(), version, all).await?;
        Ok((info, rest_of(body.expect("bytes were selected")).await?))
    })
}

pub async fn rest_of(mut body: impl Body) -> Result<Bytes> {
    let mut whole = BytesMut::new();
    while let Some(bytes) = body.next().await? {
        whole.extend_from_slice(&bytes);
    }
    Ok(whole.freeze())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Keys with their ETags, and common prefixes without.
pub async fn list_all(
    store: &Store,
    bucket: &str,
    delimiter: Option<&'static str>,
    limit: u32,
) -> Result<Vec<(String, String)>> {
    let (bucket, delimiter) = (bucket.to_owned(), delimiter.map(Bytes::from));
    let (mut list, mut all) =
        (List { bucket, prefix: Bytes::new(), delimiter, after: None, limit }, Vec::new());
    loop {
        let page = store.lister().list(list.clone()).await?;
        all.extend(page.entries.into_iter().map(|entry| match entry {
            Listed::Object(object) => (text(&object.key), object.etag.to_string()),
            Listed::CommonPrefix(prefix) => (text(&prefix), String::new()),
        }));
        let Some(next) = page.next else { return Ok(all) };
        list.after = Some(next);
    }
}

/// Keys, version ids and ETags. A delete marker has no ETag.
pub async fn list_all_versions(
    store: &Store,
    bucket: &str,
    limit: u32,
) -> Result<Vec<(String, String, Option<String>)>> {
    let (bucket, prefix) = (bucket.to_owned(), Bytes::new());
    let (mut list, mut all) =
        (ListVersions { bucket, prefix, delimiter: None, after: None, limit }, Vec::new());
    loop {
        let page = store.lister().list_versions(list.clone()).await?;
        for entry in page.entries {
            let ListedVersion::Version { object, name, is_marker, .. } = entry else { continue };
            all.push((
                text(&object.key),
                name.to_string(),
                (!is_marker).then(|| object.etag.to_string()),
            ));
        }
        let Some(next) = page.next else { return Ok(all) };
        list.after = Some(next);
    }
}
