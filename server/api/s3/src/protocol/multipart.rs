//! Parses the parameters of multipart upload requests.

use basalt_store::PART_NUMBER_MAX;

use super::request::Request;
use super::target::parse_decimal;
use crate::error::S3Error;

pub(crate) fn upload_id(request: &Request) -> &str {
    request.parameter("uploadId").expect("the operation was told by it")
}

pub(crate) fn part_number(text: &str) -> Result<u32, S3Error> {
    let number = parse_decimal(text).and_then(|number| u32::try_from(number).ok());
    number.filter(|number| (1..=PART_NUMBER_MAX).contains(number)).ok_or_else(|| {
        let why = "Part number must be an integer between 1 and 10000, inclusive.";
        S3Error::argument("partNumber", text, why)
    })
}

/// Parses the part number after which the listing starts. 0 lists all parts.
pub(crate) fn part_marker(text: Option<&str>) -> Result<u32, S3Error> {
    let text = text.filter(|text| !text.is_empty()).unwrap_or("0");
    let number = super::target::parse_decimal(text).filter(|number| *number <= i32::MAX as u64);
    let number = number.ok_or_else(|| {
        let why = "The part number marker must be a number from 0 to 2147483647.";
        S3Error::argument("part-number-marker", text, why)
    })?;
    Ok(u32::try_from(number).expect("below the limit").min(PART_NUMBER_MAX))
}
