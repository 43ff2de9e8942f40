//! [`Side`]: whether bytes cross racks.

use prost::Enumeration;

/// Where the other end of a transfer is, seen from the broker that counts. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum Side {
    /// One of the two names no rack.
    Unknown = 0,
    /// In the broker's rack.
    SameRack = 1,
    /// In any other rack, also one without brokers.
    OtherRack = 2,
}

impl Side {
    /// Compares two racks. An empty name stands for none.
    #[inline]
    pub fn between(own: &str, other: &str) -> Self {
        if own.is_empty() || other.is_empty() {
            Self::Unknown
        } else if own == other {
            Self::SameRack
        } else {
            Self::OtherRack
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_rack_is_never_the_same_or_another_one() {
        let sides = [("a", "a"), ("a", "b"), ("a", ""), ("", "b"), ("", "")].map(|(a, b)| Side::between(a, b));
        assert_eq!(sides, [Side::SameRack, Side::OtherRack, Side::Unknown, Side::Unknown, Side::Unknown]);
    }
}
