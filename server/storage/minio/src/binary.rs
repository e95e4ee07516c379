//! The binary encoding of drive messages and of the encoding descriptor. Integers are
//! little-endian. Strings and lists start with a u32 count, options and enums with a tag byte.

use bytes::{Buf, Bytes};

pub(crate) trait Binary: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn get(input: &mut Bytes) -> Option<Self>;
}

pub(crate) fn encode(value: &impl Binary) -> Bytes {
    let mut out = Vec::new();
    value.put(&mut out);
    out.into()
}

pub(crate) fn decode<T: Binary>(mut input: Bytes) -> Option<T> {
    T::get(&mut input).filter(|_| input.is_empty())
}

/// Encodes the fields in the order in which they are named here.
macro_rules! binary {
    (struct $name:ty { $($field:tt),* }) => {
        impl $crate::binary::Binary for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::binary::Binary::put(&self.$field, out);)*
            }
            fn get(input: &mut bytes::Bytes) -> Option<Self> {
                Some(Self { $($field: $crate::binary::Binary::get(input)?),* })
            }
        }
    };
    (enum $name:ty {
        $($tag:literal => $variant:ident $(($value:ident))? $({ $($field:ident),* })?),* $(,)?
    }) => {
        impl $crate::binary::Binary for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($value))? $({ $($field),* })? => {
                        out.push($tag);
                        $($crate::binary::Binary::put($value, out);)?
                        $($($crate::binary::Binary::put($field, out);)*)?
                    })*
                }
            }
            fn get(input: &mut bytes::Bytes) -> Option<Self> {
                match <u8 as $crate::binary::Binary>::get(input)? {
                    $($tag => {
                        $(let $value = $crate::binary::Binary::get(input)?;)?
                        $($(let $field = $crate::binary::Binary::get(input)?;)*)?
                        Some(Self::$variant $(($value))? $({ $($field),* })?)
                    })*
                    _ => None,
                }
            }
        }
    };
}
pub(crate) use binary;

macro_rules! integers {
    ($($name:ty),*) => {$(
        impl Binary for $name {
            fn put(&self, out: &mut Vec<u8>) {
                self.to_le_bytes().put(out);
            }
            fn get(input: &mut Bytes) -> Option<Self> {
                Binary::get(input).map(Self::from_le_bytes)
            }
        }
    )*};
}
integers!(u8, u32, u64);

impl<const N: usize> Binary for [u8; N] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        let bytes = *input.first_chunk()?;
        input.advance(N);
        Some(bytes)
    }
}

impl Binary for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push((*self).into());
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        u8::get(input).filter(|byte| *byte < 2).map(|byte| byte == 1)
    }
}

impl Binary for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self);
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        let length = u32::get(input)? as usize;
        (length <= input.len()).then(|| input.split_to(length))
    }
}

impl Binary for String {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self.as_bytes());
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        Self::from_utf8(<Bytes as Binary>::get(input)?.to_vec()).ok()
    }
}

impl<T: Binary> Binary for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        if bool::get(input)? { T::get(input).map(Some) } else { Some(None) }
    }
}

impl<T: Binary> Binary for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        self.iter().for_each(|item| item.put(out));
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        (0..u32::get(input)?).map(|_| T::get(input)).collect()
    }
}

impl<A: Binary, B: Binary> Binary for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }
    fn get(input: &mut Bytes) -> Option<Self> {
        Some((A::get(input)?, B::get(input)?))
    }
}
