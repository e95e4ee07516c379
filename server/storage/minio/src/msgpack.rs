//! Access to MessagePack as MinIO writes it: any member may be nil or absent.

pub(crate) use rmpv::ValueRef as Value;

/// Reads one value and advances `input`.
pub(crate) fn read<'a>(input: &mut &'a [u8]) -> Option<Value<'a>> {
    rmpv::decode::read_value_ref_with_max_depth(input, 64).ok()
}

pub(crate) fn parse(mut input: &[u8]) -> Option<Value<'_>> {
    read(&mut input)
}

pub(crate) fn read_bin<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = rmp::decode::read_bin_len(input).ok()?;
    input.split_off(..length as usize)
}

pub(crate) trait Access: Sized {
    /// Nil if the member is absent.
    fn member(&self, name: &str) -> &Self;
    /// Empty for nil, and `None` for anything else that is not a map.
    fn members(&self) -> Option<&[(Self, Self)]>;
    /// Empty for nil, and `None` for anything else that is not an array.
    fn items(&self) -> Option<&[Self]>;
    /// The content of a bin or a string. Empty for nil.
    fn bytes(&self) -> Option<&[u8]>;
    fn text(&self) -> Option<&str> {
        str::from_utf8(self.bytes()?).ok()
    }
    /// Nanoseconds since 1970, from an integer or from extension 5. Earlier times become 0.
    fn time_ns(&self) -> Option<u64>;
}

impl Access for Value<'_> {
    fn member(&self, name: &str) -> &Self {
        let mut members = self.members().unwrap_or_default().iter();
        let found = members.find(|(key, _)| key.bytes() == Some(name.as_bytes()));
        found.map_or(&Value::Nil, |(_, value)| value)
    }

    fn members(&self) -> Option<&[(Self, Self)]> {
        match self {
            Self::Map(members) => Some(members),
            Self::Nil => Some(&[]),
            _ => None,
        }
    }

    fn items(&self) -> Option<&[Self]> {
        match self {
            Self::Array(items) => Some(items),
            Self::Nil => Some(&[]),
            _ => None,
        }
    }

    fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Binary(bytes) => Some(bytes),
            Self::String(text) => Some(text.as_bytes()),
            Self::Nil => Some(&[]),
            _ => None,
        }
    }

    fn time_ns(&self) -> Option<u64> {
        match self {
            Self::Integer(ns) => Some(ns.as_u64().unwrap_or(0)),
            Self::Ext(5, bytes) => {
                let (seconds, ns) = bytes.split_first_chunk()?;
                let ns = i128::from(u32::from_be_bytes(ns.try_into().ok()?));
                let seconds = i128::from(i64::from_be_bytes(*seconds));
                (seconds * 1_000_000_000 + ns).max(0).try_into().ok()
            }
            _ => None,
        }
    }
}
