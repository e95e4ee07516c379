//! Lower-case hexadecimal encoding.

pub fn hex_into(bytes: &[u8], out: &mut String) {
    let digit = |half: u8| half + if half < 10 { b'0' } else { b'a' - 10 };
    for some in bytes.chunks(32) {
        let mut digits = [[0; 2]; 32];
        for (pair, byte) in digits.iter_mut().zip(some) {
            *pair = [digit(byte >> 4), digit(byte & 15)];
        }
        out.push_str(str::from_utf8(digits[..some.len()].as_flattened()).expect("they are ASCII"));
    }
}
