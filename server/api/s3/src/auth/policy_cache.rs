//! The parsed bucket policies of one core.

use std::cell::RefCell;
use std::rc::Rc;

use basalt_iam::policy::{Policy, PolicyOwner};
use basalt_sets::lru::Lru;
use basalt_sets::shared_memory::{Purpose, SharedMemory};
use bytes::Bytes;

use super::denied;
use crate::error::S3Error;

/// The limit where shared memory would allow more.
const BYTES_MAX: u64 = 16 << 20;

type Entry = (Bytes, Rc<Policy>);

/// Caches parsed policies with their source text. An entry is used only if it matches the text just
/// read.
pub struct PolicyCache {
    parsed: RefCell<Lru<String, Entry, BYTES_MAX>>,
}

impl PolicyCache {
    pub(super) fn new(pool: &SharedMemory) -> Self {
        Self { parsed: RefCell::new(Lru::charged(pool, Purpose::BucketPolicies)) }
    }

    pub(crate) fn read(&self, bucket: &str, text: Bytes) -> Result<Rc<Policy>, S3Error> {
        let mut parsed = self.parsed.borrow_mut();
        if let Some((of, policy)) = parsed.get(bucket)
            && *of == text
        {
            return Ok(Rc::clone(policy));
        }
        let policy = Policy::parse(&text, PolicyOwner::Bucket(bucket)).map_err(|reason| {
            tracing::error!(
                bucket,
                reason,
                "stored bucket policy cannot be parsed: requests \
                that it governs are denied; set the policy again"
            );
            denied("Access denied: the stored bucket policy cannot be parsed.")
        })?;
        let policy = Rc::new(policy);
        let bytes = text.len() as u64 + policy.memory_bytes();
        // The bytes that were read may be part of a much larger buffer.
        let text = Bytes::copy_from_slice(&text);
        parsed.insert_weighted(bucket.to_owned(), (text, Rc::clone(&policy)), bytes);
        Ok(policy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_in_use_is_parsed_once_however_many_buckets_there_are() {
        let pool = SharedMemory::new(8 << 20);
        let cache = PolicyCache::new(&pool);
        let read = |bucket: &str| {
            let text = format!(
                r#"{{"Version":"2012-10-17","Statement":[{{"Effect":"Allow","Principal":"*",
                "Action":"s3:GetObject","Resource":"arn:aws:s3:::{bucket}/*"}}]}}"#
            );
            cache.read(bucket, text.into()).unwrap()
        };
        let busy = read("busy");
        for number in 0..2000 {
            read(&format!("bucket-{number}"));
            assert!(Rc::ptr_eq(&busy, &read("busy")), "parsed again after {number} others");
            assert!(pool.used_bytes() <= 1 << 20);
        }
    }
}
