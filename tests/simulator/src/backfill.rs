//! Lets scenario tests write records whose timestamps are old.

use std::time::Duration;

use flowstone_protocol::{BatchHeader, Compression, RecordBatchBuilder};
use flowstone_replication::Acks;

use crate::World;
use crate::broker::outbox::Answer;
use crate::messages::Request;

impl World {
    /// Writes a record of 1 KiB to a partition, with a timestamp that is `age` old. All other producers stop, because
    /// their records would keep the segments. The check at the end of a run does not expect this record.
    ///
    /// # Panics
    /// The record is refused.
    pub fn backfill(&mut self, group: usize, age: Duration) {
        self.stops_sending = true;
        let mut builder = RecordBatchBuilder::new(Compression::None);
        let appended = builder.append(self.brokers[0].clock.wall().before(age), None, Some(&[7; 1 << 10]), []);
        appended.expect("a record is far below any limit");
        let batch = builder.build();
        let header = BatchHeader::parse(&batch).expect("just built");
        let answer = self.ask_until_answered(group, &Request::Produce { batch, header, acks: Acks::Quorum });
        assert!(matches!(answer, Answer::Produced(Ok(_))), "{answer:?}");
    }
}
