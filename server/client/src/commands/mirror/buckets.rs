//! Creates and removes the buckets of a mirror whose target is a whole store.

use std::collections::BTreeSet;

use crate::commands::bucket;
use crate::error::{Context, Error, Result};
use crate::listing::Listing;
use crate::location::{Location, RemotePath};
use crate::session::Session;

/// A new bucket gets the object lock and the policy of `model`. An existing one stays as it is.
pub(super) fn create(bucket: &RemotePath, model: Option<&Location>) -> Result<()> {
    let Some(Location::Remote(model)) = model else { return bucket::ensure(bucket, false) };
    if exists(bucket).unwrap_or(false) {
        return Ok(());
    }
    let what = || format!("cannot copy the settings of `{model}` to `{bucket}`");
    let (lock, policy) = (setting(model, "object-lock"), setting(model, "policy"));
    let (lock, policy) = (lock.context(what)?, policy.context(what)?);
    let lock = lock.filter(|document| document.contains("Enabled<"));
    bucket::ensure(bucket, lock.is_some())?;
    for (name, document) in [("object-lock", lock), ("policy", policy)] {
        if let Some(document) = document {
            bucket
                .remote
                .send(&bucket.bucket_call("PUT", name).document(document))
                .context(what)?;
        }
    }
    Ok(())
}

/// `None` if the bucket or the store lacks it.
fn setting(bucket: &RemotePath, name: &'static str) -> Result<Option<String>> {
    match bucket.remote.send(&bucket.bucket_call("GET", name)) {
        Err(error) if matches!(error.status(), Some(404 | 405 | 501)) => Ok(None),
        answer => String::from_utf8(answer?.body).map(Some).map_err(Error::unexpected),
    }
}

fn exists(bucket: &RemotePath) -> Result<bool> {
    match bucket.remote.send(&bucket.call("HEAD")) {
        Err(error) if error.status() == Some(404) => Ok(false),
        answer => answer.map(|_| true),
    }
}

/// Fails if the source may have one of them: a store lists only the buckets that the key may use.
pub(super) fn only_in_target(
    source: &Location,
    target: &Location,
    is_excluded: impl Fn(&str) -> bool,
) -> Result<Vec<RemotePath>> {
    let (Location::Remote(from), Location::Remote(to), true) = (source, target, target.is_store())
    else {
        return Ok(Vec::new());
    };
    let names = |store| Listing::default().of(store).map(|it| it.map(|it| it.name));
    let listed: BTreeSet<String> = names(source).collect::<Result<_>>()?;
    let mut surplus = Vec::new();
    for name in names(target) {
        let name = name?;
        if listed.contains(&name) || is_excluded(&name) {
            continue;
        }
        let unlisted = from.with_path(name.clone());
        if !matches!(exists(&unlisted), Ok(false)) {
            let cause = format!("the source does not list `{unlisted}`, but may have it");
            let remedy = "use a key that may list that bucket, or add --exclude 'BUCKET/*'";
            return Err(Error::new(cause, remedy))
                .context(|| format!("nothing was removed from `{target}`"));
        }
        surplus.push(to.with_path(name));
    }
    Ok(surplus)
}

/// Returns whether the bucket is gone.
pub(super) fn remove_if_empty(session: &Session, bucket: &RemotePath) -> bool {
    let removed = bucket.remote.send(&bucket.call("DELETE"));
    match removed.context(|| format!("cannot remove `{bucket}`")) {
        Err(error) if error.code() == "BucketNotEmpty" => {
            let remedy = "it has versions or excluded objects; `rb --force` deletes those too";
            session.output.warn(&Error { remedy, ..error });
            false
        }
        removed => session.output.check(removed).is_some(),
    }
}
