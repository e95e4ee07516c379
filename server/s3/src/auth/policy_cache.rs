//! The parsed bucket policies of one core.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_iam::policy::{Policy, PolicyOwner};
use basalt_store::shared_memory::{Charge, Purpose, SharedMemory};
use bytes::Bytes;

use super::denied;
use crate::error::S3Error;

/// Caches parsed policies with their source text. An entry is used only if it matches the text just
/// read.
pub struct PolicyCache {
    parsed: RefCell<BTreeMap<String, (Bytes, Rc<Policy>)>>,
    /// Includes replaced entries, until the cache is cleared.
    memory: RefCell<Charge>,
}

impl PolicyCache {
    const POLICIES_MAX: usize = 64;

    pub(super) fn new(pool: &SharedMemory) -> Self {
        let memory = RefCell::new(pool.for_purpose(Purpose::IdentityCaches).charge(0));
        Self { parsed: RefCell::default(), memory }
    }

    pub(super) fn read(&self, bucket: &str, text: Bytes) -> Result<Rc<Policy>, S3Error> {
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
        let (mut memory, bytes) =
            (self.memory.borrow_mut(), text.len() as u64 + policy.memory_bytes());
        if parsed.len() >= Self::POLICIES_MAX || !memory.try_grow(bytes) {
            parsed.clear();
            memory.resize(bytes);
        }
        parsed.insert(bucket.to_owned(), (text, Rc::clone(&policy)));
        Ok(policy)
    }
}
