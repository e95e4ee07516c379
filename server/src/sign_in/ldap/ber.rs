//! Elements of a tag, a length and contents (BER), as far as LDAP uses them: tags of one byte, definite lengths.

/// Longest element that is taken, in bytes.
pub(super) const ELEMENT_BYTES_MAX: usize = 4 << 20;

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const OCTETS: u8 = 0x04;
pub(super) const ENUMERATED: u8 = 0x0a;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("what came is no message of LDAP")]
pub(super) struct Malformed;

/// One element with these contents.
pub(super) fn element(tag: u8, contents: &[u8]) -> Vec<u8> {
    let mut bytes = vec![tag];
    match u8::try_from(contents.len()) {
        Ok(length) if length < 0x80 => bytes.push(length),
        _ => {
            let length = contents.len().to_be_bytes();
            let start = length.iter().position(|byte| *byte != 0).expect("it is not 0");
            bytes.push(0x80 | (length.len() - start) as u8);
            bytes.extend_from_slice(&length[start..]);
        }
    }
    bytes.extend_from_slice(contents);
    bytes
}

/// One that holds others.
pub(super) fn holding(tag: u8, elements: &[Vec<u8>]) -> Vec<u8> {
    element(tag, &elements.concat())
}

/// Of the tag of a whole number, or of a choice.
pub(super) fn number(tag: u8, value: u32) -> Vec<u8> {
    let bytes = i64::from(value).to_be_bytes();
    // The first bit that is left is the sign.
    let start = (0..bytes.len() - 1).find(|at| bytes[*at] != 0 || bytes[at + 1] >= 0x80);
    element(tag, &bytes[start.unwrap_or(bytes.len() - 1)..])
}

/// How many bytes the first element of `bytes` has, once that is known.
pub(super) fn length(bytes: &[u8]) -> Result<Option<usize>, Malformed> {
    let Some(first) = bytes.get(1) else { return Ok(None) };
    let (head, contents) = match first {
        0..=0x7f => (2, usize::from(*first)),
        0x81..=0x84 => {
            let digits = usize::from(first & 0x7f);
            let Some(digits) = bytes.get(2..2 + digits) else { return Ok(None) };
            let length = digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit));
            (2 + digits.len(), length)
        }
        _ => return Err(Malformed),
    };
    match contents <= ELEMENT_BYTES_MAX {
        true => Ok(Some(head + contents)),
        false => Err(Malformed),
    }
}

/// Takes elements one after the other.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    /// Tag and contents of the next one.
    pub(super) fn next(&mut self) -> Result<(u8, &'a [u8]), Malformed> {
        let length = length(self.0)?.filter(|length| *length <= self.0.len()).ok_or(Malformed)?;
        let (element, rest) = self.0.split_at(length);
        self.0 = rest;
        let head = match element[1] {
            short @ 0..=0x7f => length - usize::from(short),
            long => 2 + usize::from(long & 0x7f),
        };
        Ok((element[0], &element[head..]))
    }

    /// The contents of the next one, which has to be of this tag.
    pub(super) fn expect(&mut self, tag: u8) -> Result<&'a [u8], Malformed> {
        match self.next()? {
            (there, contents) if there == tag => Ok(contents),
            _ => Err(Malformed),
        }
    }

    pub(super) fn number(&mut self, tag: u8) -> Result<u32, Malformed> {
        let bytes = self.expect(tag)?;
        let is_small = bytes.len() <= 5 && bytes.first().is_some_and(|first| *first < 0x80);
        let value = bytes.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
        u32::try_from(value).ok().filter(|_| is_small).ok_or(Malformed)
    }

    pub(super) fn text(&mut self) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.expect(OCTETS)?).map_err(|_| Malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_come_back() {
        for length in [0, 1, 127, 128, 255, 256, 70_000] {
            let contents = vec![7; length];
            let bytes = element(OCTETS, &contents);
            assert_eq!(super::length(&bytes), Ok(Some(bytes.len())), "{length}");
            let mut reader = Reader(&bytes);
            assert_eq!(reader.next(), Ok((OCTETS, &contents[..])));
            assert!(reader.0.is_empty());
            assert!(Reader(&bytes[..bytes.len() - 1]).next().is_err());
        }
        for value in [0, 1, 127, 128, 255, 256, 0x7fff_ffff, u32::MAX] {
            assert_eq!(Reader(&number(INTEGER, value)).number(INTEGER), Ok(value));
        }
        assert_eq!(number(INTEGER, 128), [2, 2, 0, 128]);
        assert_eq!(number(INTEGER, 0), [2, 1, 0]);
    }

    #[test]
    fn endless_ones_are_not_waited_for() {
        assert_eq!(length(&[0x30, 0x80]), Err(Malformed));
        assert_eq!(length(&[0x30, 0x84, 0x7f, 0, 0, 0]), Err(Malformed));
        assert_eq!(length(&[0x30, 0x82, 1]), Ok(None));
    }
}
