//! Builds listings and exports within the node's shared memory. They are written as JSON text item
//! by item, because a tree of values takes ten times as much.

use std::cell::RefCell;

use basalt_encoding::admin::error::{AdminError, Reason};
use basalt_sets::shared_memory::{Charge, Purpose, SharedMemory};
use serde::Serialize;

/// The text, and its encrypted or compressed copy.
const COPIES: usize = 2;
/// The memory of an entry in a map or list, beside its texts.
const ENTRY_BYTES: usize = 128;

/// The memory of one call, which is released when this is dropped.
pub struct ListingMemory {
    charge: RefCell<Charge>,
    limit_bytes: u64,
}

impl ListingMemory {
    pub(crate) fn new(pool: &SharedMemory) -> Self {
        let charge = RefCell::new(pool.for_purpose(Purpose::Listings).charge(0));
        Self { charge, limit_bytes: pool.capacity_bytes() }
    }

    /// Counts an entry of a map or list, with texts of this length.
    pub(crate) fn add_entry(&self, text_bytes: usize) -> Result<(), AdminError> {
        self.add(ENTRY_BYTES + COPIES * text_bytes)
    }

    fn add(&self, bytes: usize) -> Result<(), AdminError> {
        if self.charge.borrow_mut().try_grow(bytes as u64) {
            return Ok(());
        }
        let text = format!(
            "listings and exports may use {} MiB together; try again when others have ended, or raise BASALT_MEMORY",
            self.limit_bytes >> 20
        );
        Err(AdminError::because(Reason::ListingTooLarge, text))
    }
}

/// The items of a JSON list, or the members of an object, separated by commas.
#[derive(Default)]
pub(crate) struct JsonItems(String);

impl JsonItems {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn push(
        &mut self,
        item: &impl Serialize,
        memory: &ListingMemory,
    ) -> Result<(), AdminError> {
        self.append(&json(item), memory)
    }

    pub(crate) fn insert(
        &mut self,
        name: &str,
        value: &impl Serialize,
        memory: &ListingMemory,
    ) -> Result<(), AdminError> {
        self.append(&format!("{}:{}", json(&name), json(value)), memory)
    }

    /// Adds JSON text whose parts have been counted.
    pub(crate) fn push_text(&mut self, text: &str) {
        if !self.is_empty() {
            self.0.push(',');
        }
        self.0.push_str(text);
    }

    fn append(&mut self, text: &str, memory: &ListingMemory) -> Result<(), AdminError> {
        memory.add(COPIES * (text.len() + 1))?;
        self.push_text(text);
        Ok(())
    }

    pub(crate) fn into_list(self) -> String {
        self.enclosed('[', ']')
    }

    /// As Go writes a slice.
    pub(crate) fn into_list_or_null(self) -> String {
        if self.is_empty() { "null".to_owned() } else { self.into_list() }
    }

    pub(crate) fn into_object(self) -> String {
        self.enclosed('{', '}')
    }

    fn enclosed(mut self, open: char, close: char) -> String {
        self.0.insert(0, open);
        self.0.push(close);
        self.0
    }
}

pub(crate) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("names are texts")
}
