//! Says which records a read with an end has not covered, although the user may expect them.

use super::ends::Goal;
use super::{ConsumeArgs, places};
use crate::failure::Outcome;
use crate::output::stdio::say;
use crate::values::topics::Topics;
use flowstone_client::{Client, OffsetInfo, OffsetSpec};

/// Numbers of offsets, over all partitions.
#[derive(Debug, Default)]
pub(super) struct LeftOut {
    /// Those from the first record with the time of `--until` on.
    after_until: i64,
    /// Those from the first record of an open transaction on.
    behind_transaction: i64,
}

impl LeftOut {
    pub(super) async fn look_up(client: &Client, args: &ConsumeArgs, topics: &Topics) -> Outcome<Self> {
        let (at, limit) = match Goal::new(args) {
            Goal::Time(ms) => (OffsetSpec::Timestamp(ms), i64::MAX),
            Goal::End => (OffsetSpec::End, i64::MAX),
            Goal::OffsetOrEnd(offset) => (OffsetSpec::End, offset),
            // These reads wait for an open transaction, and say so.
            Goal::Never | Goal::Offset(_) => return Ok(Self::default()),
        };
        let places = places(client, args, &topics.resolve(client).await?).await?;
        let queries: Vec<_> = places.iter().map(|(topic, partition)| (topic.as_str(), *partition, at)).collect();
        let mut left_out = Self::default();
        for OffsetInfo { offset, high_watermark, last_stable_offset, .. } in
            client.admin().list_offsets(&queries).await?
        {
            if at != OffsetSpec::End {
                left_out.after_until += (high_watermark - offset).max(0);
            }
            if args.isolation.is_committed() {
                left_out.behind_transaction += (offset.min(limit) - last_stable_offset).max(0);
            }
        }
        Ok(left_out)
    }

    pub(super) fn report(&self) {
        if self.after_until > 0 {
            say(format_args!(
                "note: the range ends at the first record with the time of --until. Records that arrived late may be \
                 among the {} after it; a read without -g and --late=false searches those too",
                self.after_until
            ));
        }
        if self.behind_transaction > 0 {
            say(format_args!(
                "note: an open transaction holds back up to {} records; `flowstone txn list` shows it, and --isolation \
                 read_uncommitted reads them",
                self.behind_transaction
            ));
        }
    }
}
