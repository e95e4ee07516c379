//! Lists the payloads of a record, reading its manifest if it has one.
//!
//! Only [`PayloadIo::cached_manifest`] uses the cache. Healing and other background work decide by
//! whether a manifest can be read, so all other functions read it from the drives.

use std::rc::Rc;

use basalt_engine::record::{Kind, Layout, PayloadForm, Record};
use basalt_engine::seam::Clock;
use basalt_engine::units::{Key, SetIndex};
use bytes::{Bytes, BytesMut};
use futures_util::future::LocalBoxFuture;

use super::PayloadIo;
use super::read::{PayloadReader, ReadAdmission};
use crate::error::{Error, Result};
use crate::format::manifest::{self, Manifest};
use crate::span::Span;

impl PayloadIo {
    /// The payloads that a manifest lists.
    pub(crate) async fn manifest(&self, key: &Key, layout: &Layout) -> Result<Vec<Layout>> {
        Ok(self.whole_manifest(key, layout).await?.payloads)
    }

    pub fn whole_manifest<'a>(
        &'a self,
        key: &'a Key,
        layout: &'a Layout,
    ) -> LocalBoxFuture<'a, Result<Manifest>> {
        Box::pin(async move {
            let unreadable = Error::Unreadable { set: SetIndex(layout.set), short_by: 1 };
            manifest::decode(&self.whole_payload(key, layout).await?).ok_or(unreadable)
        })
    }

    /// As [`Self::whole_manifest`], for serving an object.
    pub async fn cached_manifest(&self, key: &Key, layout: &Layout) -> Result<Rc<Manifest>> {
        if self.is_verifying() {
            return self.whole_manifest(key, layout).await.map(Rc::new);
        }
        let (cache, id) = (&self.state.manifests, layout.payload);
        if let Some(manifest) = cache.borrow_mut().get(id, self.runtime().now()) {
            return Ok(manifest);
        }
        let manifest = self.whole_manifest(key, layout).await?;
        let pool = self.state.shared_memory.borrow();
        Ok(cache.borrow_mut().insert(id, manifest, self.runtime().now(), &pool))
    }

    /// The bytes of a short payload, as they are stored.
    pub async fn whole_payload(&self, key: &Key, layout: &Layout) -> Result<Bytes> {
        let span = Span { start: 0, end: layout.bytes };
        let mut reader = PayloadReader::new(
            self.clone(),
            key.clone(),
            layout.clone(),
            span,
            ReadAdmission::default(),
        );
        let mut bytes = BytesMut::new();
        while let Some(piece) = reader.next().await? {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes.freeze())
    }

    /// The payloads that `record` asks of drives: first its own, then those that its manifest lists.
    pub async fn payloads_of(&self, key: &Key, record: &Record) -> Result<Vec<Layout>> {
        let mut payloads: Vec<Layout> = match record.kind() {
            Kind::Data | Kind::Moved => record.payloads().collect(),
            Kind::Tombstone | Kind::Relocated | Kind::Lost | Kind::Marker | Kind::Removed => {
                return Ok(Vec::new());
            }
        };
        if record.form() == PayloadForm::Manifest {
            payloads.extend(self.manifest(key, &record.payload(0)).await?);
        }
        Ok(payloads)
    }

    /// The payloads of the parts that make the object of `record`.
    pub async fn parts_payloads(&self, key: &Key, record: &Record) -> Result<Vec<Layout>> {
        match record.form() {
            PayloadForm::None => Ok(Vec::new()),
            PayloadForm::Inline => Ok(record.payloads().collect()),
            PayloadForm::Manifest => self.manifest(key, &record.payload(0)).await,
        }
    }
}
