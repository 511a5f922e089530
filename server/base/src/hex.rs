//! Bytes as hexadecimal digits.

use bytes::Bytes;

/// Writes two digits per byte.
pub fn to_hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Reads the output of [`to_hex`]. Returns `None` for any other text.
pub fn from_hex(text: &str) -> Option<Bytes> {
    hex::decode(text).ok().map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_read_and_nothing_else_is() {
        let bytes = [0x00, 0x0f, 0xff];
        assert_eq!(to_hex(&bytes), "000fff");
        assert_eq!(from_hex("000fff").as_deref(), Some(&bytes[..]));
        assert_eq!(from_hex("").as_deref(), Some(&[][..]));
        for bad in ["0", "+f", "0g", "é0"] {
            assert_eq!(from_hex(bad), None, "{bad}");
        }
    }
}
