//! The text form of an [`Address`], so that agents can put one into a line-based snapshot or
//! message.

use crate::agent::Address;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

/// Prints the address as one word of hexadecimal digits, which [`from_str`](FromStr) parses.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = self.to_bytes().into_iter();
        bytes.try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Address").field(&self.0).finish()
    }
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let pair = |pair: &[u8]| u8::from_str_radix(core::str::from_utf8(pair).ok()?, 16).ok();
        let bytes: Option<Vec<u8>> = text.as_bytes().chunks(2).map(pair).collect();
        let address = bytes.and_then(|bytes| Self::from_bytes(&bytes));
        address.ok_or("expected an address as it was printed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::{BucketAddress, Origin};
    use alloc::string::ToString;

    #[test]
    fn addresses_are_words() {
        let bucket = BucketAddress {
            agent: u64::MAX,
            bucket: 1_023,
        };
        let client = Origin::Client {
            server: 2,
            incarnation: 1 << 40,
            request: 7,
        };
        for origin in [Origin::Timer, client, Origin::Agent(bucket, "stock".into())] {
            let address = Address::new(origin);
            let text = address.to_string();
            assert!(!text.contains(' '));
            assert_eq!(text.parse(), Ok(address));
        }
        assert!("".parse::<Address>().is_err() && "0x".parse::<Address>().is_err());
    }
}
