//! The messages that brokers send to the controller's autopilot. Names and field numbers never change.

use std::collections::HashMap;

use bytes::Bytes;
use flowstone_autopilot::{PartitionReport, Report};
use flowstone_protocol::{BrokerId, TopicPartition};
use prost::Message;

/// Number of rows in each list of one message. A row has at most 50 bytes.
pub(crate) const ROWS_MAX: usize = 5_000;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Row {
    #[prost(bytes = "bytes", tag = "1")]
    topic_id: Bytes,
    #[prost(int32, tag = "2")]
    partition: i32,
    #[prost(uint64, tag = "3")]
    bytes: u64,
    #[prost(uint32, tag = "4")]
    leader_load: u32,
    #[prost(uint32, tag = "5")]
    follower_load: u32,
}

impl Row {
    pub(crate) fn new(tp: TopicPartition, bytes: u64) -> Self {
        let topic_id = Bytes::copy_from_slice(&tp.topic.to_bytes());
        Self { topic_id, partition: tp.partition.get(), bytes, leader_load: 0, follower_load: 0 }
    }

    pub(crate) fn tp(&self) -> Option<TopicPartition> {
        TopicPartition::from_fields(&self.topic_id, self.partition)
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Partitions {
    #[prost(message, repeated, tag = "1")]
    pub(crate) rows: Vec<Row>,
}

/// One message of a [`Report`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReportPart {
    #[prost(int32, tag = "1")]
    pub(crate) broker_id: i32,
    /// Position in the report, from 0.
    #[prost(uint32, tag = "2")]
    number: u32,
    #[prost(bool, tag = "3")]
    is_last: bool,
    #[prost(uint32, tag = "4")]
    cores: u32,
    #[prost(bool, tag = "5")]
    is_complete: bool,
    #[prost(message, repeated, tag = "6")]
    partitions: Vec<Row>,
    #[prost(message, repeated, tag = "7")]
    copies: Vec<Row>,
}

/// Returns the messages of `report`, at least one.
pub(crate) fn split(broker: BrokerId, report: &Report) -> impl Iterator<Item = ReportPart> {
    let count = report.partitions.len().max(report.copies.len()).div_ceil(ROWS_MAX).max(1);
    let row = |it: &PartitionReport| Row {
        leader_load: it.leader_load,
        follower_load: it.follower_load,
        ..Row::new(it.tp, it.bytes)
    };
    (0..count).map(move |number| ReportPart {
        broker_id: broker.get(),
        number: number as u32,
        is_last: number + 1 == count,
        cores: report.cores,
        is_complete: report.is_complete,
        partitions: report.partitions.iter().skip(number * ROWS_MAX).take(ROWS_MAX).map(row).collect(),
        copies: report.copies.iter().skip(number * ROWS_MAX).take(ROWS_MAX).map(|it| Row::new(it.0, it.1)).collect(),
    })
}

/// What a [`ReportPart`] has led to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Joined {
    Whole(Report),
    NeedsMore,
    /// A part is missing or repeated, or the report is too long. The broker must begin again.
    Refused,
}

/// The reports of which only the first parts have arrived, each with the number of the next part. The autopilot gets
/// only whole reports, so that it never takes half of a broker's load for all of it.
#[derive(Debug, Default)]
pub(crate) struct Unfinished(HashMap<BrokerId, (u32, Report)>);

impl Unfinished {
    /// Adds `part` to its report. `partitions` is the number of partitions in the cluster, which bounds a report.
    pub(crate) fn join(&mut self, part: ReportPart, partitions: usize) -> Joined {
        let broker = BrokerId::new(part.broker_id);
        let (next, mut report) = self.0.remove(&broker).filter(|_| part.number > 0).unwrap_or_default();
        if part.number != next || report.partitions.len().max(report.copies.len()) > partitions + ROWS_MAX {
            return Joined::Refused;
        }
        (report.cores, report.is_complete) = (part.cores, part.is_complete);
        report.partitions.extend(part.partitions.iter().filter_map(|row| {
            let Row { bytes, leader_load, follower_load, .. } = *row;
            Some(PartitionReport { tp: row.tp()?, bytes, leader_load, follower_load })
        }));
        report.copies.extend(part.copies.iter().filter_map(|row| Some((row.tp()?, row.bytes))));
        if part.is_last {
            return Joined::Whole(report);
        }
        self.0.insert(broker, (next.saturating_add(1), report));
        Joined::NeedsMore
    }
}

#[cfg(test)]
mod tests {
    use flowstone_broker_node::cluster::broker_calls::Payload;
    use flowstone_protocol::{PartitionId, TopicId};

    use super::*;

    fn report(partitions: i32) -> Report {
        let tp = |partition| TopicPartition::new(TopicId::new(u128::MAX), PartitionId::new(partition));
        let row = |it| PartitionReport { tp: tp(it), bytes: u64::MAX, leader_load: u32::MAX, follower_load: 7 };
        let copies = (0..partitions / 10).map(|it| (tp(it), u64::MAX)).collect();
        Report { cores: 4, is_complete: true, partitions: (0..partitions).map(row).collect(), copies }
    }

    #[test]
    fn report_of_any_size_arrives_whole_in_small_messages() {
        for partitions in [0, 1, 5_000, 60_001] {
            let (report, mut unfinished) = (report(partitions), Unfinished::default());
            let mut results = Vec::new();
            for message in split(BrokerId::new(1), &report).map(|part| part.to_bytes()) {
                assert!(message.len() < 512 << 10, "{}", message.len());
                results
                    .push(unfinished.join(ReportPart::from_bytes(message).expect("as encoded"), partitions as usize));
            }
            assert!(results.pop() == Some(Joined::Whole(report)));
            assert!(results.iter().all(|result| *result == Joined::NeedsMore));
        }
    }

    #[test]
    fn missing_repeated_or_surplus_parts_are_refused() {
        let parts: Vec<_> = split(BrokerId::new(1), &report(10_001)).collect();
        let rows: [(&[usize], usize, bool); 5] = [
            (&[1], 10_001, true),
            (&[0, 2], 10_001, true),
            (&[0, 1, 1], 10_001, true),
            (&[0, 1, 2], 10, true),
            (&[0, 1, 0, 1, 2], 10_001, false),
        ];
        for (numbers, partitions, is_refused) in rows {
            let mut unfinished = Unfinished::default();
            let results: Vec<_> = numbers.iter().map(|it| unfinished.join(parts[*it].clone(), partitions)).collect();
            assert_eq!(results.last() == Some(&Joined::Refused), is_refused, "{numbers:?}");
        }
    }

    #[test]
    fn message_with_any_byte_changed_is_refused_or_stays_within_its_size() {
        let whole = split(BrokerId::new(1), &report(2)).next().expect("one part").to_bytes();
        for (at, byte) in (0..whole.len()).flat_map(|at| [0, 1, 0x7f, 0x80, 0xff].map(|byte| (at, byte))) {
            let mut message = whole.to_vec();
            message[at] = byte;
            let Ok(part) = ReportPart::from_bytes(message.into()) else { continue };
            if let Joined::Whole(report) = Unfinished::default().join(part, 2) {
                assert!(report.partitions.len() + report.copies.len() <= 2);
            }
        }
    }
}
