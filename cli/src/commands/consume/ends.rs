//! Works out where `flowstone consume` stops in each partition, given the flags `-e` and `--until`.

use super::ConsumeArgs;
use crate::failure::Outcome;
use crate::values::position::Until;
use flowstone_client::{Admin, Client, OffsetInfo, OffsetSpec, Position};
use futures::FutureExt;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Interval at which the partitions' end offsets are polled while no partition has reached the `--until` offset.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Where the command stops reading each partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// Never stops: the command reads until it is interrupted.
    Never,
    /// Stops at the current end of each partition.
    End,
    /// Stops before the first record whose timestamp, in milliseconds since 1970, is at least this value. If there is
    /// no such record, stops at the current end of the partition.
    Time(i64),
    /// Stops reading each partition before this offset. If no partition has reached the offset yet, the command waits
    /// until one has. Partitions that are still shorter at that moment are read to their end.
    Offset(i64),
    /// Stops before this offset or at the partition's current end, whichever comes first. Never waits for new records.
    OffsetOrEnd(i64),
}

impl Goal {
    pub(super) fn new(args: &ConsumeArgs) -> Self {
        match args.until {
            None if args.to_end => Goal::End,
            None => Goal::Never,
            Some(Until::End) => Goal::End,
            Some(Until::Time(_)) if args.finds_late_records() => Goal::End,
            Some(Until::Time(ms)) => Goal::Time(ms),
            Some(Until::Offset(offset)) if args.to_end => Goal::OffsetOrEnd(offset),
            Some(Until::Offset(offset)) => Goal::Offset(offset),
        }
    }

    /// Computes the offset at which to stop reading each partition, in the order of `ends`. `ends` holds the
    /// partitions' current end offsets or, for `Goal::Time`, the offsets that were found for the timestamp.
    ///
    /// Returns `None` if the command reads without a limit. Also returns `None` while no partition has reached the
    /// `--until` offset, unless `-e` (stop at the current end) was given too.
    fn cut(self, ends: impl Iterator<Item = i64> + Clone) -> Option<Vec<i64>> {
        match self {
            Goal::Never => None,
            Goal::End | Goal::Time(_) => Some(ends.collect()),
            Goal::Offset(offset) if ends.clone().all(|end| end < offset) => None,
            Goal::Offset(offset) | Goal::OffsetOrEnd(offset) => Some(ends.map(|end| end.min(offset)).collect()),
        }
    }
}

/// The offset at which `flowstone consume` stops in each partition. The command looks these offsets up at startup. With
/// `--until <offset>`, it repeats the lookup until some partition has reached the given offset.
#[derive(Debug)]
pub(super) struct Ends {
    admin: Admin,
    goal: Goal,
    /// Whether the isolation level is `read_committed`. If so, the offset at which reading stops is capped at the last
    /// stable offset.
    committed: bool,
    places: Vec<(String, i32)>,
    known: Option<HashMap<String, HashMap<i32, i64>>>,
    looked_up: Instant,
    /// In-flight background request for the partitions' end offsets, if any.
    asking: Option<JoinHandle<flowstone_client::Result<Vec<OffsetInfo>>>>,
}

impl Ends {
    /// Looks up the offsets at which reading of these partitions ends.
    pub(super) async fn look_up(client: &Client, args: &ConsumeArgs, places: Vec<(String, i32)>) -> Outcome<Self> {
        let mut ends = Ends {
            admin: client.admin(),
            goal: Goal::new(args),
            committed: args.isolation.is_committed(),
            places,
            known: None,
            looked_up: Instant::now(),
            asking: None,
        };
        let found = ends.ask().await?;
        ends.found(found);
        Ok(ends)
    }

    /// Looks up each partition's end offset, or the offset for the timestamp if reading should stop at a given time.
    fn ask(&self) -> impl Future<Output = flowstone_client::Result<Vec<OffsetInfo>>> + Send + 'static + use<> {
        let (admin, places, goal) = (self.admin.clone(), self.places.clone(), self.goal);
        async move {
            let spec = match goal {
                Goal::Never => return Ok(Vec::new()),
                Goal::Time(ms) => OffsetSpec::Timestamp(ms),
                Goal::End | Goal::Offset(_) | Goal::OffsetOrEnd(_) => OffsetSpec::End,
            };
            let queries: Vec<_> = places.iter().map(|(topic, partition)| (topic.as_str(), *partition, spec)).collect();
            admin.list_offsets_linearizable(&queries).await
        }
    }

    /// Handles the response to an end-offset lookup: stores where to stop reading each partition, if that can be
    /// decided yet.
    fn found(&mut self, found: Vec<OffsetInfo>) {
        let readable =
            |info: &OffsetInfo| if self.committed { info.offset.min(info.last_stable_offset) } else { info.offset };
        if let Some(cut) = self.goal.cut(found.iter().map(readable)) {
            let mut known: HashMap<String, HashMap<i32, i64>> = HashMap::new();
            for (info, end) in found.into_iter().zip(cut) {
                known.entry(info.topic).or_default().insert(info.partition, end);
            }
            self.known = Some(known);
        }
    }

    /// Returns whether reading has a stopping point (`-e` or `--until`) that the caller must watch for.
    pub(super) fn are_watched(&self) -> bool {
        self.goal != Goal::Never && !self.places.is_empty()
    }

    /// Describes what `flowstone consume` is waiting for, such as "3 more records", for a message to the user. `left`
    /// is the number of records still to read to reach the `-n` limit.
    pub(super) fn waited_for(&self, left: Option<u64>) -> String {
        match (left, self.goal) {
            (Some(1), _) => "one more record".to_owned(),
            (Some(left), _) => format!("{left} more records"),
            (None, Goal::Offset(offset)) => {
                format!("records up to offset {offset}; with -e the command does not wait for them")
            }
            (None, _) => "more records; Ctrl-C ends the command, with -e it stops at the end of the topic".to_owned(),
        }
    }

    /// Returns the offset at which to stop in each partition, or `None` while those offsets are unknown. While they are
    /// unknown, the lookup is repeated periodically. It runs in the background, so that a leaderless partition does not
    /// delay reading the others.
    pub(super) fn positions(&mut self) -> Option<Vec<Position>> {
        if let Some(answer) = self.asking.as_mut().and_then(FutureExt::now_or_never) {
            self.asking = None;
            self.looked_up = Instant::now();
            // Ignore an error, because the next request or the consumer reports it.
            if let Ok(Ok(found)) = answer {
                self.found(found);
            }
        }
        let is_due = self.asking.is_none() && self.looked_up.elapsed() >= LOOK_AGAIN;
        if self.known.is_none() && self.are_watched() && is_due {
            self.asking = Some(tokio::spawn(self.ask()));
        }
        let known = self.known.as_ref()?;
        let of_topic = |(topic, ends): (&String, &HashMap<i32, i64>)| {
            ends.iter().map(|(partition, end)| Position::new(topic, *partition, *end)).collect::<Vec<_>>()
        };
        Some(known.iter().flat_map(of_topic).collect())
    }

    /// Returns the offset at which to stop reading this partition, or `i64::MAX` if no limit is known.
    pub(super) fn until(&self, topic: &str, partition: i32) -> i64 {
        let known = self.known.as_ref().and_then(|known| known.get(topic)?.get(&partition).copied());
        match self.goal {
            Goal::Offset(offset) | Goal::OffsetOrEnd(offset) => known.unwrap_or(offset),
            _ => known.unwrap_or(i64::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goal_limits_each_partition() {
        let cut = |goal: Goal, ends: &[i64]| goal.cut(ends.iter().copied());
        assert_eq!(cut(Goal::Never, &[3, 9]), None);
        assert_eq!(cut(Goal::End, &[3, 9]), Some(vec![3, 9]));
        assert_eq!(cut(Goal::Time(1), &[3, 9]), Some(vec![3, 9]));
        assert_eq!(cut(Goal::Offset(5), &[3, 9]), Some(vec![3, 5]), "a shorter partition ends where it ends");
        assert_eq!(cut(Goal::Offset(5), &[3, 5]), Some(vec![3, 5]));
        assert_eq!(cut(Goal::Offset(5), &[3, 4]), None, "no partition has the offset yet");
        assert_eq!(cut(Goal::OffsetOrEnd(5), &[3, 4]), Some(vec![3, 4]));
        assert_eq!(cut(Goal::OffsetOrEnd(5), &[3, 9]), Some(vec![3, 5]));
    }
}
