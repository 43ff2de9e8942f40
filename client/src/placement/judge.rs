//! Tells from a sample which partitioner a topic's keys follow, and what a change of the topic would do to them. Pure.

use flowstone_protocol::partitioner::KEY_PARTITIONER;

use super::{KeyPartitioner, Placement, Verdict};

/// Most earlier numbers of partitions that are assumed, and the least keys that each must explain. With more freedom,
/// any partitioner would explain a small sample.
const EARLIER_COUNTS_MAX: usize = 3;
const KEYS_PER_COUNT_MIN: usize = 4;

/// Keys, each with a partition in which it was found.
#[derive(Debug, Default)]
pub(crate) struct Sample {
    pub(crate) keys: Vec<(i32, Vec<u8>)>,
    /// Number of partitions that could not be read.
    pub(crate) unread: usize,
}

/// What decides a key's partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) partitioner: KeyPartitioner,
    pub(crate) partitions: i32,
}

impl Sample {
    /// Compares the keys with the rule of their topic.
    pub(crate) fn judge(&self, topic: &str, rule: Rule) -> Placement {
        let (partitioner, sampled, misplaced) = (rule.partitioner, self.keys.len(), self.misplaced(rule));
        let explain = |partitioner| Some((partitioner, self.earlier_counts(Rule { partitioner, ..rule })?));
        let mut explained: Vec<_> = KeyPartitioner::ALL.into_iter().filter_map(explain).collect();
        let simplest = explained.iter().map(|(_, earlier)| earlier.len()).min();
        explained.retain(|(_, earlier)| sampled > 0 && Some(earlier.len()) == simplest);
        let follows: Vec<_> = explained.iter().map(|(partitioner, _)| *partitioner).collect();
        let best = explained.iter().find(|(it, _)| *it == partitioner).or(explained.first());
        let earlier_partitions = best.map(|(_, earlier)| earlier.clone()).unwrap_or_default();
        let keys = if sampled == 1 { "1 sampled key".to_owned() } else { format!("{sampled} sampled keys") };
        let (verdict, mut message) = if sampled == 0 {
            (Verdict::Unknown, "no record with a key could be sampled".to_owned())
        } else if follows.contains(&partitioner) {
            (Verdict::Fits, format!("{partitioner} explains the {keys}"))
        } else if follows.is_empty() {
            let message = format!(
                "no partitioner explains the {keys}, and {partitioner} places {misplaced} of them elsewhere: the \
                 producers differ, or choose partitions themselves"
            );
            (Verdict::Mixed, message)
        } else {
            let names: Vec<_> = follows.iter().map(|it| format!("{it} ({})", clients_of(*it))).collect();
            let message = format!(
                "{} explains the {keys}, but the topic is set to {partitioner}, so Flowstone writes and looks for \
                 {misplaced} of them in another partition",
                names.join(" or ")
            );
            (Verdict::Other, message)
        };
        if !earlier_partitions.is_empty() {
            let counts: Vec<_> = earlier_partitions.iter().map(i32::to_string).collect();
            message += &format!(
                "; some lie where they belonged with {} partition(s), apart from their later records",
                counts.join(" or ")
            );
        }
        let command = match (verdict, &follows[..]) {
            (Verdict::Other, [only]) => Some(format!("flowstone topic alter {topic} -c {KEY_PARTITIONER}={only}")),
            _ => None,
        };
        message += &self.gaps();
        let misses = KeyPartitioner::ALL.map(|partitioner| (partitioner, self.misplaced(Rule { partitioner, ..rule })));
        let fewest = misses.into_iter().min_by_key(|(_, missed)| *missed);
        let prevailing = fewest.filter(|(_, missed)| *missed < misplaced && 2 * missed < sampled).map(|(it, _)| it);
        Placement {
            partitioner,
            sampled,
            misplaced,
            follows,
            earlier_partitions,
            verdict,
            message,
            command,
            prevailing,
        }
    }

    /// Returns a warning if keys lie elsewhere than the rule `after` puts them, or if that is not known. The topic has
    /// `partitions` partitions until then.
    pub(crate) fn warning(&self, topic: &str, partitions: i32, after: Rule) -> Option<String> {
        match self.misplaced(after) {
            0 if self.unread == 0 => None,
            0 => Some(format!(
                "whether the keys lie where {} places them is not known{}",
                after.partitioner,
                self.gaps()
            )),
            moved if after.partitions > partitions => Some(format!(
                "with {} partitions, new records of {moved} of {} sampled keys go to another partition than their old \
                 ones; order and compaction do not reach across partitions",
                after.partitions,
                self.keys.len()
            )),
            _ => Some(self.judge(topic, after).advice()),
        }
    }

    fn misplaced(&self, Rule { partitioner, partitions }: Rule) -> usize {
        self.keys.iter().filter(|(partition, key)| partitioner.partition(key, partitions) != *partition).count()
    }

    /// Returns the earlier numbers of partitions with which `rule` explains all keys, or `None` if there are none.
    fn earlier_counts(&self, rule: Rule) -> Option<Vec<i32>> {
        let fits = |(partition, hash): (i32, u32), count: i32| hash % count.unsigned_abs() == partition.unsigned_abs();
        let hashed = self.keys.iter().map(|(partition, key)| (*partition, rule.partitioner.function().hash(key)));
        let mut rest: Vec<_> = hashed.filter(|key| !fits(*key, rule.partitions)).collect();
        let mut counts = Vec::new();
        while let Some(highest) = rest.iter().map(|(partition, _)| *partition).max() {
            let explained = |count| (rest.iter().filter(|key| fits(**key, count)).count(), count);
            let (keys, count) = (highest + 1..rule.partitions).map(explained).max()?;
            if keys < KEYS_PER_COUNT_MIN || counts.len() == EARLIER_COUNTS_MAX {
                return None;
            }
            rest.retain(|key| !fits(*key, count));
            counts.push(count);
        }
        counts.sort_unstable();
        Some(counts)
    }

    fn gaps(&self) -> String {
        if self.unread == 0 { String::new() } else { format!("; {} partition(s) could not be read", self.unread) }
    }
}

fn clients_of(partitioner: KeyPartitioner) -> &'static str {
    match partitioner {
        KeyPartitioner::Murmur2 => "as in Java",
        KeyPartitioner::Crc32 => "as in librdkafka",
        KeyPartitioner::Fnv1a => "as in sarama and kafka-go",
    }
}

#[cfg(test)]
mod tests {
    use KeyPartitioner::{Crc32, Fnv1a, Murmur2};

    use super::*;

    fn rule(partitioner: KeyPartitioner, partitions: i32) -> Rule {
        Rule { partitioner, partitions }
    }

    /// Returns a sample with 60 keys of each writer.
    fn written_by(writers: &[(KeyPartitioner, i32)]) -> Sample {
        let place = |number: usize| {
            let ((partitioner, partitions), key) = (writers[number / 60], format!("key-{number}").into_bytes());
            (partitioner.partition(&key, partitions), key)
        };
        Sample { keys: (0..60 * writers.len()).map(place).collect(), unread: 0 }
    }

    #[test]
    fn partitioner_is_recognized_also_after_partitions_were_added() {
        for (writers, partitions, verdict, follows, earlier) in [
            (&[][..], 4, Verdict::Unknown, &[][..], &[][..]),
            (&[(Murmur2, 4)], 4, Verdict::Fits, &[Murmur2], &[]),
            (&[(Crc32, 1)], 1, Verdict::Fits, &[Murmur2, Crc32, Fnv1a], &[]),
            (&[(Crc32, 2)], 2, Verdict::Other, &[Crc32], &[]),
            (&[(Fnv1a, 1024)], 1024, Verdict::Other, &[Fnv1a], &[]),
            (&[(Murmur2, 4)], 8, Verdict::Fits, &[Murmur2], &[4]),
            (&[(Crc32, 3), (Crc32, 5), (Crc32, 12)], 12, Verdict::Other, &[Crc32], &[3, 5]),
            (&[(Murmur2, 6), (Crc32, 6)], 6, Verdict::Mixed, &[], &[]),
            (&[(Murmur2, 6), (Crc32, 6)], 600, Verdict::Mixed, &[], &[]),
        ] {
            let found = written_by(writers).judge("t", rule(Murmur2, partitions));
            let seen = (found.verdict, &found.follows[..], &found.earlier_partitions[..]);
            assert_eq!(seen, (verdict, follows, earlier), "{writers:?}: {}", found.message);
            let command =
                follows.first().map(|it| format!("flowstone topic alter t -c flowstone.key.partitioner={it}"));
            assert_eq!(found.command, command.filter(|_| verdict == Verdict::Other));
        }
    }

    #[test]
    fn change_is_warned_of_if_keys_move_or_could_not_be_read() {
        let sample = written_by(&[(Crc32, 4)]);
        let says = |sample: &Sample, after, part| sample.warning("t", 4, after).is_some_and(|it| it.contains(part));
        assert_eq!(sample.warning("t", 4, rule(Crc32, 4)), None);
        assert!(says(&sample, rule(Fnv1a, 4), "flowstone.key.partitioner=crc32"));
        assert!(says(&sample, rule(Crc32, 5), "with 5 partitions"));
        assert_eq!(Sample::default().warning("t", 4, rule(Crc32, 5)), None);
        assert!(says(
            &Sample { unread: 1, ..sample },
            rule(Crc32, 4),
            "is not known; 1 partition(s) could not be read"
        ));
    }
}
