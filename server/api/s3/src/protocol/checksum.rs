//! Parses and formats S3 checksums and their header and element names.

use basalt_store::{Algorithm, Checksum, UploadChecksum};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::HeaderMap;

use crate::error::{Code, S3Error};
use crate::names::{CONTENT_MD5, checksum_type};

pub fn header_name(algorithm: Algorithm) -> &'static str {
    match algorithm {
        Algorithm::Crc32 => "x-amz-checksum-crc32",
        Algorithm::Crc32c => "x-amz-checksum-crc32c",
        Algorithm::Crc64Nvme => "x-amz-checksum-crc64nvme",
        Algorithm::Sha1 => "x-amz-checksum-sha1",
        Algorithm::Sha256 => "x-amz-checksum-sha256",
        Algorithm::Md5 => "x-amz-checksum-md5",
        Algorithm::Sha512 => "x-amz-checksum-sha512",
        Algorithm::XxHash64 => "x-amz-checksum-xxhash64",
        Algorithm::XxHash3 => "x-amz-checksum-xxhash3",
        Algorithm::XxHash128 => "x-amz-checksum-xxhash128",
    }
}

pub fn element_name(algorithm: Algorithm) -> &'static str {
    match algorithm {
        Algorithm::Crc32 => "ChecksumCRC32",
        Algorithm::Crc32c => "ChecksumCRC32C",
        Algorithm::Crc64Nvme => "ChecksumCRC64NVME",
        Algorithm::Sha1 => "ChecksumSHA1",
        Algorithm::Sha256 => "ChecksumSHA256",
        Algorithm::Md5 => "ChecksumMD5",
        Algorithm::Sha512 => "ChecksumSHA512",
        Algorithm::XxHash64 => "ChecksumXXHASH64",
        Algorithm::XxHash3 => "ChecksumXXHASH3",
        Algorithm::XxHash128 => "ChecksumXXHASH128",
    }
}

/// As S3 shows it: base64, and the number of parts where it is one of parts.
pub(crate) fn text(checksum: &Checksum, parts: u32) -> String {
    let mut text = BASE64.encode(&checksum.value);
    if checksum.composite && parts > 0 {
        text.push_str(&format!("-{parts}"));
    }
    text
}

/// The bytes of a checksum in base64, if they are as many as the algorithm yields.
pub(crate) fn parse(algorithm: Algorithm, text: &str) -> Option<Vec<u8>> {
    let value = BASE64.decode(text).ok()?;
    (value.len() == algorithm.length_bytes()).then_some(value)
}

/// The algorithm that a trailer or header is named for.
pub(crate) fn algorithm_of_header(name: &str) -> Option<Algorithm> {
    Algorithm::ALL.into_iter().find(|&algorithm| header_name(algorithm) == name)
}

fn algorithm_of_name(name: &str) -> Option<Algorithm> {
    Algorithm::ALL.into_iter().find(|algorithm| algorithm.name().eq_ignore_ascii_case(name))
}

/// Headers about checksums that state none.
const ABOUT_CHECKSUMS: [&str; 3] =
    ["x-amz-checksum-algorithm", "x-amz-checksum-mode", "x-amz-checksum-type"];

/// Returns the single checksum in the request headers, as text. Unsupported algorithms are
/// rejected.
pub(crate) fn stated(headers: &HeaderMap) -> Result<Option<(Algorithm, &str)>, S3Error> {
    for name in ["x-amz-sdk-checksum-algorithm", "x-amz-checksum-algorithm"] {
        let announced = headers.get(name).map(|value| value.to_str().ok());
        if announced.is_some_and(|name| name.and_then(algorithm_of_name).is_none()) {
            return Err(invalid_header(name));
        }
    }
    let mut found = None;
    for (name, value) in headers {
        let name = name.as_str();
        if !name.starts_with("x-amz-checksum-") || ABOUT_CHECKSUMS.contains(&name) {
            continue;
        }
        let algorithm = algorithm_of_header(name).ok_or_else(|| {
            let text = "The algorithm type you specified in x-amz-checksum- header is invalid.";
            wrong(text.into()).with("Header", name)
        })?;
        let text = value.to_str().map_err(|_| invalid(algorithm))?;
        if found.replace((algorithm, text)).is_some() {
            return Err(several());
        }
    }
    Ok(found)
}

/// More than one checksum of one body, in headers or trailers.
pub(crate) fn several() -> S3Error {
    let text =
        "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed.";
    wrong(text.into())
}

/// Fails where an SDK says that it computes another checksum than the one that is stated.
pub(crate) fn check_announced(headers: &HeaderMap, stated: Algorithm) -> Result<(), S3Error> {
    let name = "x-amz-sdk-checksum-algorithm";
    let Some(value) = headers.get(name) else { return Ok(()) };
    match value.to_str().ok().and_then(algorithm_of_name) {
        Some(algorithm) if algorithm == stated => Ok(()),
        _ => Err(invalid_header(name)),
    }
}

/// Whether a header or element says that the checksum is composite.
pub(crate) fn is_composite(kind: &str) -> Result<bool, S3Error> {
    match kind.to_ascii_uppercase().as_str() {
        "COMPOSITE" => Ok(true),
        "FULL_OBJECT" => Ok(false),
        _ => Err(invalid_header("x-amz-checksum-type")),
    }
}

pub(crate) fn invalid_header(name: &str) -> S3Error {
    wrong(format!("Value for {name} header is invalid."))
}

/// The error for a malformed checksum value.
pub(crate) fn invalid(algorithm: Algorithm) -> S3Error {
    let text = format!("Value for {} header is invalid.", header_name(algorithm));
    S3Error::new(Code::BadDigest, text)
}

/// The MD5 that Content-MD5 states.
pub(crate) fn content_md5(headers: &HeaderMap) -> Result<Option<[u8; 16]>, S3Error> {
    let Some(value) = headers.get("content-md5") else { return Ok(None) };
    let decoded = BASE64.decode(value.as_bytes()).ok().and_then(|md5| md5.try_into().ok());
    match decoded {
        Some(md5) => Ok(Some(md5)),
        None => {
            let stated = String::from_utf8_lossy(value.as_bytes());
            Err(S3Error::of(Code::InvalidDigest).with(CONTENT_MD5, stated))
        }
    }
}

/// The checksum that a copy is to be kept with.
pub(crate) fn algorithm_of_copy(headers: &HeaderMap) -> Result<Option<Algorithm>, S3Error> {
    let Some(value) = headers.get("x-amz-checksum-algorithm") else { return Ok(None) };
    let algorithm = value.to_str().ok().and_then(algorithm_of_name);
    algorithm.map(Some).ok_or_else(not_supported)
}

/// What CreateMultipartUpload says about the checksum of the whole.
pub(crate) fn of_upload(headers: &HeaderMap) -> Result<Option<UploadChecksum>, S3Error> {
    let text = |name: &str| -> Result<Option<String>, S3Error> {
        let Some(value) = headers.get(name) else { return Ok(None) };
        let value = value.to_str().map_err(|_| wrong(format!("The header {name} is not text.")))?;
        Ok(Some(value.to_ascii_uppercase()))
    };
    let kind = text("x-amz-checksum-type")?.map(|kind| is_composite(&kind)).transpose()?;
    let Some(name) = text("x-amz-checksum-algorithm")? else {
        return match kind {
            None => Ok(None),
            Some(_) => Err(wrong(
                "The x-amz-checksum-type header can only be used with the x-amz-checksum-algorithm \
                 header."
                    .into(),
            )),
        };
    };
    let algorithm = algorithm_of_name(&name).ok_or_else(not_supported)?;
    let composite = kind.unwrap_or(algorithm != Algorithm::Crc64Nvme);
    let possible = match algorithm {
        Algorithm::Crc32 | Algorithm::Crc32c => true,
        Algorithm::Crc64Nvme => !composite,
        _ => composite,
    };
    if !possible {
        let (kind, name) = (checksum_type(composite), name.to_ascii_lowercase());
        let text =
            format!("The {kind} checksum type cannot be used with the {name} checksum algorithm.");
        return Err(wrong(text));
    }
    Ok(Some(UploadChecksum { algorithm, composite }))
}

fn not_supported() -> S3Error {
    let mut names = Algorithm::ALL.map(Algorithm::name);
    names.sort_unstable();
    wrong(format!(
        "Checksum algorithm provided is unsupported. Please try again with any of the valid types: \
         [{}]",
        names.join(", ")
    ))
}

fn wrong(text: String) -> S3Error {
    S3Error::new(Code::InvalidRequest, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            map.append(*name, value.parse().expect("a value"));
        }
        map
    }

    #[test]
    fn one_checksum_may_be_stated() {
        assert_eq!(stated(&headers(&[])), Ok(None));
        let one = headers(&[("x-amz-checksum-crc32", "DUoRhQ==")]);
        assert_eq!(stated(&one), Ok(Some((Algorithm::Crc32, "DUoRhQ=="))));
        let two = [("x-amz-checksum-crc32", "DUoRhQ=="), ("x-amz-checksum-sha1", "x")];
        assert!(stated(&headers(&two)).is_err());
        let twice = [("x-amz-checksum-crc32", "a"), ("x-amz-checksum-crc32", "a")];
        assert!(stated(&headers(&twice)).is_err());
        let unknown = headers(&[("x-amz-checksum-crc16", "AAA=")]);
        assert_eq!(stated(&unknown).expect_err("unknown").code, Code::InvalidRequest);
        assert_eq!(stated(&headers(&[("x-amz-checksum-type", "FULL_OBJECT")])), Ok(None));
    }

    #[test]
    fn values_have_the_length_of_their_algorithm() {
        assert!(parse(Algorithm::Crc32, "DUoRhQ==").is_some());
        for text in ["", "DUoRhQ", "DUoRhQ==-2", "DUoRhQAA", "?"] {
            assert!(parse(Algorithm::Crc32, text).is_none(), "{text}");
        }
    }

    #[test]
    fn an_upload_has_the_type_that_its_algorithm_allows() {
        let of = |pairs: &[(&'static str, &str)]| of_upload(&headers(pairs));
        let algorithm = "x-amz-checksum-algorithm";
        let kind = "x-amz-checksum-type";
        assert_eq!(of(&[]), Ok(None));
        let crc = Ok(Some(UploadChecksum { algorithm: Algorithm::Crc32, composite: true }));
        assert_eq!(of(&[(algorithm, "crc32")]), crc);
        let whole = Ok(Some(UploadChecksum { algorithm: Algorithm::Crc64Nvme, composite: false }));
        assert_eq!(of(&[(algorithm, "CRC64NVME")]), whole);
        for (name, type_name) in [
            ("SHA256", "FULL_OBJECT"),
            ("CRC64NVME", "COMPOSITE"),
            ("CRC32", "HALF"),
            ("MD5", "FULL_OBJECT"),
            ("MD4", "COMPOSITE"),
        ] {
            assert!(of(&[(algorithm, name), (kind, type_name)]).is_err(), "{name} {type_name}");
        }
        assert!(of(&[(kind, "COMPOSITE")]).is_err());
    }

    #[test]
    fn content_md5_must_be_sixteen_bytes() {
        let md5 = headers(&[("content-md5", "XrY7u+Ae7tCTyyK7j1rNww==")]);
        assert!(content_md5(&md5).expect("valid").is_some());
        for wrong in ["", "YWJj", "XrY7u+Ae7tCTyyK7j1rNww", "x"] {
            let failure = content_md5(&headers(&[("content-md5", wrong)])).expect_err("invalid");
            assert_eq!(failure.code, Code::InvalidDigest);
        }
    }
}
