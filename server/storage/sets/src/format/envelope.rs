//! The place of an object key's envelope in the record extension.

use basalt_engine::record::{RecordExtension, Transform};

use super::tier_stub::Stub;
use crate::encryption::envelope::Envelope;
use crate::error::{Error, Result};

/// The envelope of a version; `None` where its payloads are its bytes as they are.
pub fn envelope_of(extension: &RecordExtension) -> Result<Option<Envelope>> {
    let unknown = Error::Transformed { transform: extension.transform };
    match extension.transform {
        Transform::None => Ok(None),
        Transform::Encrypted => match Stub::of(extension) {
            Some((_, wrapped_key)) if wrapped_key.is_empty() => Ok(None),
            Some((_, wrapped_key)) => Envelope::decode(&wrapped_key).map(Some).ok_or(unknown),
            None => Envelope::decode(&extension.wrapped_key).map(Some).ok_or(unknown),
        },
        Transform::Compressed | Transform::Both => Err(unknown),
    }
}

/// `extension`, of a version that has that envelope.
pub fn enveloped(extension: RecordExtension, envelope: Option<&Envelope>) -> RecordExtension {
    let Some(envelope) = envelope else { return extension };
    RecordExtension {
        transform: Transform::Encrypted,
        wrapped_key: envelope.bytes().clone(),
        ..extension
    }
}
