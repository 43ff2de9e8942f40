//! [`KeyPartitioner`]: the three ways in which Kafka's clients assign keys to partitions by default.

use std::fmt;

use crate::ids::PartitionId;
use crate::murmur2::murmur2;

/// Name of the topic setting that holds a [`KeyPartitioner`].
pub const KEY_PARTITIONER: &str = "flowstone.key.partitioner";

/// Second word of the user agent of a client that follows that setting.
pub const USER_AGENT_WORD: &str = "partitioners/1";

/// Returns whether this is the user agent of Flowstone's client from before that setting, which places by murmur2.
pub fn knows_only_murmur2(user_agent: &str) -> bool {
    user_agent.starts_with("flowstone-client/") && user_agent.split(' ').nth(1) != Some(USER_AGENT_WORD)
}

/// The function that gives each key of a topic its partition. The numbers are stored in key indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyPartitioner {
    /// The default of Kafka's Java client.
    #[default]
    Murmur2 = 0,
    /// The default of librdkafka. That sends an empty key to a random partition; here it belongs in partition 0, as
    /// with librdkafka's `consistent`.
    Crc32 = 1,
    /// The default of sarama, and `Hash` of kafka-go.
    Fnv1a = 2,
}

impl KeyPartitioner {
    /// All partitioners, in the order of their numbers.
    pub const ALL: [Self; 3] = [Self::Murmur2, Self::Crc32, Self::Fnv1a];

    /// Returns the value of the topic setting.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Murmur2 => "murmur2",
            Self::Crc32 => "crc32",
            Self::Fnv1a => "fnv1a",
        }
    }

    /// Returns the partitioner with this value of the topic setting.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|partitioner| partitioner.as_str() == name)
    }

    /// Returns the number whose remainder by the number of partitions is the partition of `key`.
    #[inline]
    pub fn hash(self, key: &[u8]) -> u32 {
        // Each client treats the sign in its own way: Java clears the bit, librdkafka has none, and sarama negates.
        match self {
            Self::Murmur2 => murmur2(key) & 0x7fff_ffff,
            Self::Crc32 => crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32IsoHdlc, key) as u32,
            Self::Fnv1a => fnv1a(key).cast_signed().unsigned_abs(),
        }
    }

    /// Returns the partition of `key` in a topic with `partitions` partitions.
    ///
    /// # Panics
    /// If `partitions` is not positive.
    #[inline]
    pub fn partition(self, key: &[u8], partitions: i32) -> PartitionId {
        remainder(self.hash(key), partitions)
    }

    /// Returns the settings with which Kafka's clients use this partitioner.
    pub const fn client_settings(self) -> &'static str {
        match self {
            Self::Murmur2 => "librdkafka: `partitioner=murmur2_random`; kafka-go: `Murmur2Balancer`",
            Self::Crc32 => "librdkafka: `partitioner=consistent`; kafka-go: `CRC32Balancer`",
            Self::Fnv1a => "librdkafka: `partitioner=fnv1a_random`; kafka-go: `Hash`",
        }
    }
}

impl fmt::Display for KeyPartitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// FNV-1a with 32 bits. The crate `fnv` has only the variant with 64.
fn fnv1a(key: &[u8]) -> u32 {
    key.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

#[inline]
pub(crate) fn remainder(hash: u32, partitions: i32) -> PartitionId {
    assert!(partitions > 0, "a topic has at least one partition, not {partitions}");
    PartitionId::new((hash % partitions.unsigned_abs()).cast_signed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_older_clients_of_flowstone_know_only_murmur2() {
        for (user_agent, wanted) in [
            ("flowstone-client/0.2.0 tonic/0.14.9", true),
            ("flowstone-client/0.1.0 (a partitioners/1 b) tonic/0.14.9", true),
            ("flowstone-client/0.2.0 partitioners/1 (billing) tonic/0.14.9", false),
            ("grpc-go/1.70.0", false),
        ] {
            assert_eq!(knows_only_murmur2(user_agent), wanted, "{user_agent}");
        }
    }

    /// The partitions to which the clients have sent these keys, in topics with 7 and with 100 partitions: Java 4.3.0,
    /// confluent-kafka 2.16.2, and both sarama 1.62.0 and kafka-go 0.4.51. Only the empty key of CRC32 is by definition.
    #[test]
    fn partitions_are_those_of_the_real_clients() {
        let long = "a-key-that-is-longer-than-one-block-of-sixteen-bytes";
        let keys = ["a", "21", "foobar", "user-3", "acct-0", "größe", "order-123456789", long, ""];
        for (name, partitions, wanted) in [
            ("murmur2", 7, [5, 3, 0, 0, 5, 4, 5, 4, 2]),
            ("murmur2", 100, [24, 40, 66, 67, 32, 84, 99, 29, 81]),
            ("crc32", 7, [4, 6, 6, 2, 6, 3, 6, 1, 0]),
            ("crc32", 100, [7, 32, 69, 84, 91, 53, 91, 95, 0]),
            ("fnv1a", 7, [6, 3, 4, 5, 1, 6, 5, 3, 2]),
            ("fnv1a", 100, [76, 52, 76, 58, 33, 82, 5, 95, 35]),
        ] {
            let partitioner = KeyPartitioner::named(name).expect("a partitioner");
            assert_eq!(keys.map(|key| partitioner.partition(key.as_bytes(), partitions).get()), wanted, "{name}");
        }
    }
}
