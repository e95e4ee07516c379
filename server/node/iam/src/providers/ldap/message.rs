//! LDAP responses as they are decoded, and where one ends in a stream.
//!
//! `rasn_ldap::LdapMessage` is used for requests only. As a response it would refuse result codes that RFC 4511 does not
//! list and diagnostic messages that are not UTF-8, and would decode requests, whose filters are recursive.

use rasn::de::Needed;
use rasn::error::DecodeErrorKind;
use rasn::prelude::{Any, AsnType, Decode, Decoder, Encode, OctetString};
use rasn_ldap::{Control, Controls, Referral, SearchResultEntry, SearchResultReference};

pub(super) const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// The control of RFC 2696.
const PAGED_RESULTS: &[u8] = b"1.2.840.113556.1.4.319";
/// The length octet of BER's indefinite form, which LDAP forbids.
const INDEFINITE: u8 = 0x80;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error("the directory's response is not valid LDAP")]
    Malformed,
    #[error("the directory's response has more than {MESSAGE_BYTES_MAX} bytes")]
    TooLong,
}

#[derive(AsnType, Decode)]
pub(super) struct Message {
    pub(super) id: u32,
    pub(super) response: Response,
    #[rasn(tag(0))]
    pub(super) controls: Option<Controls>,
}

#[derive(AsnType, Decode)]
#[rasn(choice)]
pub(super) enum Response {
    #[rasn(tag(application, 1))]
    Bind(Outcome),
    Entry(SearchResultEntry),
    #[rasn(tag(application, 5))]
    SearchDone(Outcome),
    Reference(#[expect(dead_code, reason = "referrals are not followed")] SearchResultReference),
    #[rasn(tag(application, 24))]
    Extended(Outcome),
}

/// An `LDAPResult`, with the optional fields of bind and extended responses.
#[derive(AsnType, Decode)]
pub(super) struct Outcome {
    /// An ENUMERATED, read as a number.
    #[rasn(tag(universal, 10))]
    pub(super) code: u32,
    _matched_dn: OctetString,
    pub(super) diagnostic: OctetString,
    #[rasn(tag(3))]
    _referral: Option<Referral>,
    #[rasn(tag(7))]
    _sasl_credentials: Option<OctetString>,
    #[rasn(tag(10))]
    _response_name: Option<OctetString>,
    #[rasn(tag(11))]
    _response_value: Option<OctetString>,
}

/// The first message of `bytes` and its length; `None` if more bytes have to arrive.
pub(super) fn first(bytes: &[u8]) -> Result<Option<(Message, usize)>, Unreadable> {
    match bytes.get(1) {
        None => return Ok(None),
        Some(&INDEFINITE) => return Err(Unreadable::Malformed),
        Some(_) => {}
    }
    let length = match rasn::ber::decode_with_remainder::<Any>(bytes) {
        Ok((_, rest)) => bytes.len() - rest.len(),
        Err(error) => match *error.kind {
            DecodeErrorKind::Incomplete { needed: Needed::Size(missing) } => {
                bytes.len().saturating_add(missing.get())
            }
            _ => return Err(Unreadable::Malformed),
        },
    };
    if length > MESSAGE_BYTES_MAX {
        return Err(Unreadable::TooLong);
    }
    let Some(whole) = bytes.get(..length) else { return Ok(None) };
    let message = rasn::ber::decode(whole).map_err(|_| Unreadable::Malformed)?;
    Ok(Some((message, length)))
}

/// The value of the paged results control.
#[derive(AsnType, Encode, Decode)]
struct Page {
    /// In a request the entries of a page; in a response an estimate of all entries.
    size: i64,
    cookie: OctetString,
}

/// Asks for the page that `cookie` names; an empty cookie names the first. The control is not critical, so a directory that
/// does not know it returns all entries at once.
pub(super) fn page_control(size: u16, cookie: OctetString) -> Control {
    let value =
        rasn::ber::encode(&Page { size: size.into(), cookie }).expect("it has no constraints");
    Control::new(PAGED_RESULTS.into(), false, Some(value.into()))
}

/// The cookie of the next page, from the controls that end a page; `None` after the last page.
pub(super) fn next_page(controls: &[Control]) -> Result<Option<OctetString>, Unreadable> {
    let Some(control) = controls.iter().find(|control| control.control_type == PAGED_RESULTS)
    else {
        return Ok(None);
    };
    let value = control.control_value.as_deref().unwrap_or_default();
    let page: Page = rasn::ber::decode(value).map_err(|_| Unreadable::Malformed)?;
    Ok(Some(page.cookie).filter(|cookie| !cookie.is_empty()))
}
