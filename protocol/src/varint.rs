//! Zigzag varints, as used in records: at most 5 bytes for 32 bits and 10 for 64.

/// Maps a signed number to an unsigned one, so that numbers near zero stay small.
#[inline]
pub(crate) const fn zigzag(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

/// Reverses [`zigzag`].
#[inline]
pub(crate) const fn unzigzag(value: u64) -> i64 {
    ((value >> 1) as i64) ^ -((value & 1) as i64)
}

/// Returns the size of `value` when encoded as a zigzag varint: 1 to 10 bytes.
#[inline(always)]
pub(crate) const fn varint_bytes(value: i64) -> usize {
    match zigzag(value) {
        ..0x80 => 1,
        0x80..0x4000 => 2,
        large => (64 - large.leading_zeros() as usize).div_ceil(7),
    }
}

/// Appends `value` as a zigzag varint.
#[inline(always)]
pub(crate) fn push_varint(into: &mut Vec<u8>, value: i64) {
    match zigzag(value) {
        small @ ..0x80 => into.push(small as u8),
        medium @ 0x80..0x4000 => {
            into.push(medium as u8 | 0x80);
            into.push((medium >> 7) as u8);
        }
        large => push_unsigned(into, large),
    }
}

fn push_unsigned(into: &mut Vec<u8>, mut rest: u64) {
    while rest >= 0x80 {
        into.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    into.push(rest as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_have_expected_sizes_and_round_trip() {
        for (value, bytes) in [
            (0, 1),
            (-1, 1),
            (63, 1),
            (-64, 1),
            (64, 2),
            (-65, 2),
            (8191, 2),
            (8192, 3),
            (i64::from(i32::MAX), 5),
            (i64::from(i32::MIN), 5),
            (i64::MAX, 10),
            (i64::MIN, 10),
        ] {
            let mut out = Vec::new();
            push_varint(&mut out, value);
            assert_eq!(out.len(), bytes, "{value}");
            assert_eq!(varint_bytes(value), bytes, "{value}");
            assert_eq!(unzigzag(zigzag(value)), value);
        }
    }
}
