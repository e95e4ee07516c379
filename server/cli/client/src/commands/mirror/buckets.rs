//! Creates and removes the buckets of a mirror whose target is a whole store.

use std::collections::BTreeSet;

use serde_json::Value;

use super::TARGET_LISTING;
use crate::commands::bucket;
use crate::error::{Context, Error, Result};
use crate::listing::Listing;
use crate::location::{Location, RemotePath};
use crate::remote::xml;
use crate::session::Session;

const BLOCK: &str = "publicAccessBlock";
const BLOCK_ROOT: &str = "PublicAccessBlockConfiguration";

/// Creates a bucket with the object lock, the public access block and the policy of `model`. An empty
/// bucket gets those that it lacks, so that a run can complete an earlier one. Any other stays as it is.
pub(super) fn create_like(
    session: &Session,
    bucket: &RemotePath,
    model: &RemotePath,
) -> Result<()> {
    let is_new = !exists(bucket).unwrap_or(false);
    if !is_new && Listing::RECURSIVE.has_entries(&Location::Remote(bucket.clone()))? {
        return Ok(());
    }
    let lock = setting(model, "object-lock")?.filter(|document| document.contains("Enabled<"));
    let (block, policy) = (block_of(model)?, setting(model, "policy")?);
    if is_new {
        bucket::ensure(bucket, lock.is_some())?;
    }
    let put = |name, document| {
        bucket.remote.send(&bucket.bucket_call("PUT", name).document(document)).map(drop)
    };
    let lacks_rule = |own: String| own.contains("Enabled<") && !own.contains("<Rule>");
    if let Some(lock) = lock
        && (is_new || setting(bucket, "object-lock")?.is_some_and(lacks_rule))
    {
        put("object-lock", lock)?;
    }
    let policy = match policy {
        Some(_) if !is_new && setting(bucket, "policy")?.is_some() => None,
        policy => policy,
    };
    let put_policy = || policy.clone().map_or(Ok(()), |policy| put("policy", policy));
    let Some(block) = block else { return put_policy() };
    // The block comes first, but without the member that would refuse the policy.
    let mut admitting = block.clone();
    admitting["BlockPublicPolicy"] = "false".into();
    // A store may give each new bucket a block.
    let is_replaced = is_new || block_of(bucket)?.is_none_or(|own| own == admitting);
    match is_replaced.then(|| put(BLOCK, xml::write(BLOCK_ROOT, &admitting))) {
        Some(Err(error)) if !matches!(error.status(), Some(400 | 405 | 409 | 501)) => Err(error),
        _ => Ok(()),
    }?;
    let own = block_of(bucket)?;
    let restricts = |block: &Value| block["RestrictPublicBuckets"] == "true";
    if policy.is_some() && restricts(&block) && !own.as_ref().is_some_and(restricts) {
        let cause = "the target lacks the public access block that restricts the source's policy";
        let remedy =
            "give the target a policy with `anonymous set-json`, or mirror this bucket alone";
        return Err(Error::new(cause, remedy));
    }
    put_policy()?;
    if own.is_none() && block.as_object().is_some_and(|it| it.values().any(|it| it == "true")) {
        let cause = format!("`{bucket}` lacks the public access block of `{model}`");
        session.output.warn(&Error::new(cause, "check each policy that you give it"));
    } else if own.is_some() && is_replaced {
        put(BLOCK, xml::write(BLOCK_ROOT, &block))?;
    }
    Ok(())
}

/// A store without this setting may respond with a listing.
fn block_of(bucket: &RemotePath) -> Result<Option<Value>> {
    let document = setting(bucket, BLOCK)?.map(|it| xml::parse(it.as_bytes())).transpose()?;
    Ok(document.filter(|(root, it)| root == BLOCK_ROOT && it.is_object()).map(|(_, it)| it))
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

/// The buckets of `target` that a whole store lacks. Fails if that store may have a bucket whose copy
/// would be removed: a store lists only the buckets that the key may use.
pub(super) fn only_in_target(
    source: &Location,
    target: &Location,
    is_excluded: impl Fn(&str) -> bool,
) -> Result<Vec<RemotePath>> {
    let (Location::Remote(from), true) = (source, source.is_store()) else { return Ok(Vec::new()) };
    if target.is_local() && !target.is_folder(TARGET_LISTING)? {
        return Ok(Vec::new());
    }
    let top = Listing { is_recursive: false, ..TARGET_LISTING };
    let names = |folder| top.of(folder).map(|it| it.map(|it| it.name));
    let listed: BTreeSet<String> = names(source).collect::<Result<_>>()?;
    let mut surplus = Vec::new();
    for name in names(target) {
        let name = name?;
        let is_bucket_name = name.strip_suffix('/').is_some_and(|name| {
            name.len() >= 3
                && name.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it))
        });
        if !is_bucket_name || listed.contains(&name) || is_excluded(&name) {
            continue;
        }
        let unlisted = from.with_path(name.clone());
        // With status 400, the store refuses the name.
        if exists(&unlisted).unwrap_or_else(|error| error.status() != Some(400)) {
            let cause = format!("the source does not list `{unlisted}`, but may have it");
            let remedy = "use a key that may list that bucket, or add --exclude 'BUCKET/*'";
            return Err(Error::new(cause, remedy))
                .context(|| format!("nothing was removed from `{target}`"));
        }
        if let (Location::Remote(to), true) = (target, target.is_store()) {
            surplus.push(to.with_path(name));
        }
    }
    Ok(surplus)
}

/// Returns whether the bucket is gone.
pub(super) fn remove_if_empty(session: &Session, bucket: &RemotePath) -> bool {
    let removed = bucket::delete_if_empty(bucket);
    match removed.context(|| format!("cannot remove `{bucket}`")) {
        Err(error) if error.code() == "BucketNotEmpty" => {
            let remedy = "it has versions or excluded objects; `rb --force` deletes those too";
            session.output.warn(&Error { remedy, ..error });
            false
        }
        removed => session.output.check(removed).is_some(),
    }
}
