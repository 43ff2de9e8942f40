//! Kafka's 32-bit murmur2 hash, which assigns keys to the same partitions as Kafka's Java client.

use crate::ids::PartitionId;

/// Computes the murmur2 hash of a key, as `Utils.murmur2` in Kafka's Java client does.
pub fn murmur2(key: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const M: u32 = 0x5bd1_e995;
    const R: u32 = 24;

    let mut hash = SEED ^ key.len() as u32;
    let (words, rest) = key.as_chunks::<4>();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> R;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    if !rest.is_empty() {
        for (i, byte) in rest.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * i);
        }
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}

/// Returns the partition for a key in a topic with `partitions` partitions. Like the default partitioner of Kafka's
/// Java client, it clears the sign bit of the key's hash and takes the result modulo `partitions`.
///
/// # Panics
/// If `partitions` is not positive.
pub fn partition_for_key(key: &[u8], partitions: i32) -> PartitionId {
    assert!(partitions > 0, "a topic has at least one partition, not {partitions}");
    PartitionId::new((murmur2(key) & 0x7fff_ffff) as i32 % partitions)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test vectors of Kafka's `UtilsTest.testMurmur2`.
    #[test]
    fn hashes_match_kafkas_test_vectors() {
        for (key, hash) in [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            ("abc", 479_470_107),
        ] {
            assert_eq!(murmur2(key.as_bytes()) as i32, hash, "{key}");
        }
    }

    #[test]
    fn partition_for_key_is_in_range() {
        for i in 0..1000_u32 {
            let partition = partition_for_key(&i.to_be_bytes(), 7).get();
            assert!((0..7).contains(&partition));
        }
    }
}
