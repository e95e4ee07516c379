//! Finds the source of a copy, checks the request's conditions on it, and streams its data.

use basalt_sets::error::SourceError;
use basalt_store::{
    Algorithm, Body, BodyDigests, Checksum, Hasher, ObjectBody, ObjectInfo, Source, Span, Store,
};
use bytes::Bytes;

use crate::auth::Authorized;
use crate::error::{Code, S3Error};
use crate::object::ObjectApi;
use crate::object::get::{OVERWRITE_RETRIES_MAX, unsatisfiable};
use crate::protocol::attributes::{PreconditionResult, ReadConditions};
use crate::protocol::copy_source::CopySourceObject;
use crate::protocol::request::Request;

/// The bytes of its source that a copy reads.
#[derive(Clone, Copy)]
enum Wanted {
    Nothing,
    Whole,
    Range(Span),
}

impl ObjectApi {
    /// The object to copy, once the conditions on it hold.
    pub(super) async fn head_source(
        &self,
        authorized: &Authorized,
        request: &Request,
    ) -> Result<ObjectInfo, S3Error> {
        let conditions = ReadConditions::of_copy(&request.headers)?;
        let store = self.store_to_copy_from(&request.headers)?;
        Ok(find(&store, authorized, request.origin(), &conditions, Wanted::Nothing).await?.0)
    }

    /// As [`Self::head_source`], with the bytes of `range`, or all of them.
    pub(super) async fn open_source(
        &self,
        authorized: &Authorized,
        request: &Request,
        range: Option<Span>,
    ) -> Result<(ObjectInfo, Option<ObjectBody>), S3Error> {
        let conditions = ReadConditions::of_copy(&request.headers)?;
        let store = self.store_to_copy_from(&request.headers)?;
        let (origin, wanted) = (request.origin(), range.map_or(Wanted::Whole, Wanted::Range));
        let mut exchanges = 0;
        loop {
            let (info, body) = find(&store, authorized, origin, &conditions, wanted).await?;
            let Some(mut body) = body else { return Ok((info, None)) };
            // It is read when there is room to write it. Whether it can be is seen then.
            exchanges += 1;
            if body.hold().await
                || exchanges == OVERWRITE_RETRIES_MAX
                || !self.is_exchanged(&origin.bucket, &origin.key, origin.version, &info).await
            {
                return Ok((info, Some(body.without_admission())));
            }
        }
    }
}

async fn find(
    store: &Store,
    authorized: &Authorized,
    origin: &CopySourceObject,
    conditions: &ReadConditions<'_>,
    wanted: Wanted,
) -> Result<(ObjectInfo, Option<ObjectBody>), S3Error> {
    let mut refusal = None;
    let select = |info: &ObjectInfo| {
        if let Err(error) = store.keyring().check_key(info.envelope.as_ref()) {
            refusal = Some(error.into());
            return None;
        }
        if conditions.check(info) != PreconditionResult::Holds {
            let text = "A condition on the source of the copy does not hold.";
            refusal = Some(S3Error::new(Code::PreconditionFailed, text));
            return None;
        }
        match wanted {
            Wanted::Nothing => None,
            Wanted::Whole => (info.size > 0).then_some(Span { start: 0, end: info.size }),
            Wanted::Range(span) if span.end <= info.size => Some(span),
            Wanted::Range(span) => {
                let asked = format!("bytes={}-{}", span.start, span.end - 1);
                refusal = Some(unsatisfiable(Some(&asked), info.size));
                None
            }
        }
    };
    let source = store.objects().get(&origin.bucket, &origin.key, origin.version, select).await;
    let (info, body) = source.map_err(|error| match error {
        basalt_store::Error::IsMarker { .. } => {
            let text = "The source of a copy must not be a delete marker.";
            S3Error::new(Code::InvalidRequest, text)
        }
        error => origin.named_in(error.into()),
    })?;
    let version = origin.version();
    authorized.check_tags(&origin.bucket, &origin.key, version.as_deref(), &info.tags)?;
    refusal.map_or(Ok((info, body)), Err)
}

/// Streams the source object's data into the destination.
pub(super) struct CopyStream<B> {
    body: Option<B>,
    kept: Algorithm,
    /// The MD5 of the bytes, if it is known. Reading verifies them by their block checksums.
    md5: Option<[u8; 16]>,
    /// `None` where it is among the sums that every body gets.
    hasher: Option<Hasher>,
    /// Why the source could not be read to its end.
    failed: Option<basalt_store::Error>,
}

impl<B: Body> CopyStream<B> {
    pub(super) fn new(body: Option<B>, kept: Algorithm, md5: Option<[u8; 16]>) -> Self {
        // A checksum is always computed from the data.
        let md5 = md5.filter(|_| kept != Algorithm::Md5);
        let hasher = (!BodyDigests::have(kept)).then(|| Hasher::new(kept));
        Self { body, kept, md5, hasher, failed: None }
    }

    /// What `error` of the write really comes from.
    pub(super) fn cause(&mut self, error: basalt_store::Error) -> basalt_store::Error {
        self.failed.take().unwrap_or(error)
    }
}

impl<B: Body> Source for CopyStream<B> {
    async fn next(&mut self) -> Result<Option<Bytes>, SourceError> {
        let Some(body) = &mut self.body else { return Ok(None) };
        match body.next().await {
            Ok(None) => {
                self.body = None;
                Ok(None)
            }
            Ok(Some(bytes)) => {
                if let Some(hasher) = &mut self.hasher {
                    hasher.update(&bytes);
                }
                Ok(Some(bytes))
            }
            Err(error) => {
                self.failed = Some(error);
                Err(SourceError::Incomplete)
            }
        }
    }

    fn etag(&self) -> Option<[u8; 16]> {
        self.md5
    }

    fn finish(&mut self, sums: &BodyDigests) -> Result<Vec<Checksum>, SourceError> {
        if self.body.is_some() || self.failed.is_some() {
            return Err(SourceError::Incomplete);
        }
        let value = match self.hasher.take() {
            Some(hasher) => hasher.finish(),
            None => sums.value(self.kept).expect("it needs no hasher"),
        };
        Ok(vec![Checksum { algorithm: self.kept, value, composite: false }])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use basalt_engine::units::SetIndex;

    use super::*;
    use crate::testing::run;

    struct Pieces(VecDeque<basalt_store::Result<Bytes>>);

    impl Body for Pieces {
        async fn next(&mut self) -> basalt_store::Result<Option<Bytes>> {
            self.0.pop_front().transpose()
        }
    }

    #[test]
    fn a_read_error_of_the_source_is_reported_as_the_cause() {
        let lost = basalt_store::Error::Unreadable { set: SetIndex(1), short_by: 1 };
        let pieces = VecDeque::from([Ok(Bytes::from_static(b"a")), Err(lost.clone())]);
        let mut copied = CopyStream::new(Some(Pieces(pieces)), Algorithm::Crc32, None);
        assert!(run(copied.next()).is_ok());
        assert_eq!(copied.finish(&BodyDigests::of(b"")), Err(SourceError::Incomplete));
        assert_eq!(run(copied.next()), Err(SourceError::Incomplete));
        assert_eq!(copied.finish(&BodyDigests::of(b"")), Err(SourceError::Incomplete));
        assert_eq!(copied.cause(SourceError::Incomplete.into()), lost);
    }

    #[test]
    fn a_copy_keeps_a_checksum() {
        let pieces = VecDeque::from([Ok(Bytes::from_static(b"123456789"))]);
        let mut copied = CopyStream::new(Some(Pieces(pieces)), Algorithm::Crc32, None);
        while run(copied.next()).expect("readable").is_some() {}
        let kept = copied.finish(&BodyDigests::of(b"")).expect("complete");
        assert_eq!(kept[0].value, 0xcbf4_3926_u32.to_be_bytes());
    }
}
