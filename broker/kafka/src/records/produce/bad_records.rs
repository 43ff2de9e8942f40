//! Names the records for which a batch was refused (KIP-467). A client then fails only these records, and the program
//! can send their neighbours again.

use std::collections::BTreeMap;

use flowstone_broker_node::records::batch_rules::{BAD_RECORDS_MAX, BadRecord, Refused};
use flowstone_kafka::messages::{BatchIndexAndErrorMessage, ProduceResponse};
use flowstone_protocol::{BatchError, Error, Timestamp};

/// The bad records of one `Produce` request, at most [`BAD_RECORDS_MAX`].
#[derive(Default)]
pub(super) struct BadRecords {
    /// Bad records by the index of their batch in the request.
    by_batch: BTreeMap<usize, Vec<BadRecord>>,
    count: usize,
}

impl BadRecords {
    /// Remembers the bad records of the request's batch with the index `at`, and returns the error of the whole batch.
    pub(super) fn note(&mut self, at: usize, Refused { mut error, mut bad_records }: Refused) -> Error {
        // As in Kafka, one wrong timestamp decides the code.
        let is_timestamp =
            |bad: &&BadRecord| matches!(bad, BadRecord::Rule(BatchError::Timestamp { .. } | BatchError::TooOld { .. }));
        if let Some(BadRecord::Rule(timestamp)) = bad_records.iter().find(is_timestamp) {
            error = if error.code == timestamp.code() { error } else { timestamp.clone().into() };
        }
        bad_records.truncate(BAD_RECORDS_MAX - self.count);
        if !bad_records.is_empty() {
            self.count += bad_records.len();
            self.by_batch.insert(at, bad_records);
        }
        error
    }

    /// Adds the bad records to the response, whose partitions are in the order of the request's batches.
    pub(super) fn add_to(self, response: &mut ProduceResponse) {
        let partitions = response.responses.iter_mut().flat_map(|topic| &mut topic.partition_responses);
        for (at, partition) in partitions.enumerate() {
            let Some(bad_records) = self.by_batch.get(&at) else { continue };
            partition.record_errors = bad_records.iter().filter_map(described).collect();
            // Clients that do not read the list show only this message.
            let first = partition.record_errors.first().and_then(|first| first.batch_index_error_message.as_deref());
            let (first, own) = (first.unwrap_or_default(), partition.error_message.as_deref().unwrap_or_default());
            let first = if own.contains(first) { String::new() } else { format!(" ({first})") };
            partition.error_message = Some(format!("One or more records have been rejected{first}: {own}").into());
        }
    }
}

/// Describes a bad record. The texts begin with Kafka's words, which programs match.
fn described(bad: &BadRecord) -> Option<BatchIndexAndErrorMessage> {
    let (batch_index, message) = match *bad {
        BadRecord::Schema(ref failing) => (failing.record, failing.reason.clone()),
        BadRecord::Rule(BatchError::MissingKey { record }) => {
            (record, "Compacted topic cannot accept message without key".to_owned())
        }
        BadRecord::Rule(BatchError::Timestamp { record, timestamp, latest }) => {
            (record, out_of_range(record, timestamp, Timestamp::new(0), latest))
        }
        BadRecord::Rule(BatchError::TooOld { record, timestamp, earliest, latest }) => {
            (record, out_of_range(record, timestamp, earliest, latest))
        }
        BadRecord::Rule(_) => return None,
    };
    Some(BatchIndexAndErrorMessage { batch_index, batch_index_error_message: Some(message.into()) })
}

fn out_of_range(record: i32, timestamp: Timestamp, earliest: Timestamp, latest: Timestamp) -> String {
    format!(
        "Timestamp {timestamp} of message with offset {record} is out of range. The timestamp should be within \
         [{earliest}, {latest}]"
    )
}
