//! The bytes that cross racks, by topic and by cause.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use super::{Coverage, window_ms};
use crate::admin::Admin;
use crate::admin::fields::if_not_empty;
use crate::error::{Error, ErrorCode, Result};

/// Result of [`Admin::sum_rack_traffic`] and [`Admin::measure_rack_traffic`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RackTraffic {
    /// Beginning of the time that the sums are of, in milliseconds since 1970.
    pub from_ms: i64,
    /// End of that time.
    pub to_ms: i64,
    /// The topics that have any bytes, sorted by name.
    pub topics: Vec<TopicRackTraffic>,
    /// Ids of the brokers without a rack, whose bytes all count as unknown.
    pub rackless_brokers: Vec<i32>,
    /// What the sums may lack.
    pub coverage: Coverage,
}

/// The bytes of one topic's record batches, without the overhead of any protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TopicRackTraffic {
    /// Name of the topic; `None` for the sum of all deleted topics.
    pub topic: Option<String>,
    /// From leaders to followers, without what came in parcels.
    pub replication: RackBytes,
    /// Logs that were copied for a move or a repair.
    pub moves: RackBytes,
    /// From brokers to consumers, workers and copiers.
    pub readers: RackBytes,
    /// From producers to brokers.
    pub producers: RackBytes,
    /// What followers have got from parcels instead of their leader. A batch counts once for each such follower.
    pub parcel_bytes: u64,
    /// Why batches went directly, although the topic asks for parcels. A batch counts once.
    pub direct: Vec<DirectBytes>,
}

/// Bytes by where their other side is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RackBytes {
    /// These have crossed racks.
    pub other_rack_bytes: u64,
    /// These have stayed in one rack.
    pub same_rack_bytes: u64,
    /// These may have crossed racks: one of the two sides names no rack.
    pub unknown_rack_bytes: u64,
}

/// The batches that went directly for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DirectBytes {
    /// A word for programs, such as `quiet`. Later releases may add others.
    pub reason: String,
    /// The reason for people; empty if the broker does not know it.
    pub explanation: String,
    /// Size of the batches.
    pub bytes: u64,
}

impl Admin {
    /// Sums the bytes of the last `window`, by topic, by cause and by whether they have crossed racks. The sums include
    /// all of the hour in which the window begins. They have the topics that the caller may describe.
    ///
    /// # Errors
    /// `INVALID_REQUEST` for too long a window.
    pub async fn sum_rack_traffic(&self, window: Duration) -> Result<RackTraffic> {
        self.sum_rack_traffic_boxed(window, 0).await
    }

    /// Waits for `duration`, and returns the traffic of that time only, like [`Self::sum_rack_traffic`].
    ///
    /// # Errors
    /// `TIMED_OUT` if a broker has stopped answering, has begun to, or has lost its figures meanwhile. Also if
    /// the sums have fallen, because a deleted topic was brought back or its name was used again.
    pub async fn measure_rack_traffic(&self, duration: Duration) -> Result<RackTraffic> {
        let before = self.sum_rack_traffic_boxed(Duration::ZERO, 0).await?;
        tokio::time::sleep(duration).await;
        self.sum_rack_traffic_boxed(duration, before.coverage.from_ms).await?.since(before)
    }

    #[inline(never)]
    fn sum_rack_traffic_boxed(&self, window: Duration, sum_from_ms: i64) -> BoxFuture<'_, Result<RackTraffic>> {
        let request = pb::SumRackTrafficRequest { window_ms: window_ms(window), sum_from_ms };
        Box::pin(async move {
            let traffic = RackTraffic::from_pb(self.cluster().call_admin(&request).await?);
            super::check_is_whole(self, &traffic.coverage.silent_brokers, &traffic.coverage.old_brokers)?;
            Ok(traffic)
        })
    }
}

impl RackTraffic {
    fn from_pb(answer: pb::SumRackTrafficResponse) -> Self {
        let coverage = Coverage::from_pb(answer.coverage);
        Self {
            from_ms: answer.counted_from_ms,
            to_ms: coverage.to_ms,
            topics: answer.topics.into_iter().map(TopicRackTraffic::from_pb).collect(),
            rackless_brokers: answer.rackless_broker_ids,
            coverage,
        }
    }

    /// Returns the traffic after `before`, whose sums begin at the same time.
    fn since(mut self, before: Self) -> Result<Self> {
        let from_ms = before.to_ms;
        let (doubts, known_since_ms) = (&self.coverage.doubts, self.coverage.known_since_ms.max(from_ms));
        // A broker that is silent in both answers is a gap too, which the doubts name.
        if *doubts != before.coverage.doubts || (doubts.is_empty() && known_since_ms > from_ms) {
            let text = "a broker has stopped, started or fallen silent during the measurement; measure again";
            return Err(Error::new(ErrorCode::TimedOut, text));
        }
        let mut earlier: HashMap<_, _> = before.topics.into_iter().map(|it| (it.topic.clone(), it)).collect();
        let names: HashSet<_> = self.topics.iter().map(|it| it.topic.clone()).collect();
        let fallen = || {
            let text = "a deleted topic has come back or was created again during the measurement; measure again";
            Error::new(ErrorCode::TimedOut, text)
        };
        if earlier.contains_key(&None) && !names.contains(&None) {
            return Err(fallen());
        }
        // The bytes of a topic that was deleted meanwhile are now among those of the deleted ones.
        let deleted = Vec::from_iter(earlier.extract_if(|name, _| !names.contains(name)).map(|(_, it)| it));
        for topic in &mut self.topics {
            let inherited = if topic.topic.is_none() { &deleted[..] } else { &[] };
            for earlier in earlier.get(&topic.topic).into_iter().chain(inherited) {
                topic.subtract(earlier).ok_or_else(fallen)?;
            }
        }
        self.topics.retain(|it| *it != TopicRackTraffic { topic: it.topic.clone(), ..TopicRackTraffic::default() });
        Ok(Self { from_ms, coverage: Coverage { from_ms, known_since_ms, ..self.coverage }, ..self })
    }
}

impl TopicRackTraffic {
    fn from_pb(traffic: pb::TopicRackTraffic) -> Self {
        let direct = |pb::DirectBytes { reason, explanation, bytes }| DirectBytes { reason, explanation, bytes };
        Self {
            topic: if_not_empty(traffic.topic),
            replication: RackBytes::from_pb(traffic.replication),
            moves: RackBytes::from_pb(traffic.moves),
            readers: RackBytes::from_pb(traffic.readers),
            producers: RackBytes::from_pb(traffic.producers),
            parcel_bytes: traffic.parcel_bytes,
            direct: traffic.direct.into_iter().map(direct).collect(),
        }
    }

    /// Returns `None` if a sum has fallen.
    fn subtract(&mut self, earlier: &Self) -> Option<()> {
        self.replication.subtract(earlier.replication)?;
        self.moves.subtract(earlier.moves)?;
        self.readers.subtract(earlier.readers)?;
        self.producers.subtract(earlier.producers)?;
        self.parcel_bytes = self.parcel_bytes.checked_sub(earlier.parcel_bytes)?;
        self.direct.retain_mut(|direct| {
            let before = earlier.direct.iter().find(|before| before.reason == direct.reason);
            direct.bytes = direct.bytes.saturating_sub(before.map_or(0, |before| before.bytes));
            direct.bytes > 0
        });
        self.direct.sort_by_key(|direct| Reverse(direct.bytes));
        Some(())
    }
}

impl RackBytes {
    fn from_pb(bytes: Option<pb::RackBytes>) -> Self {
        let pb::RackBytes { other_rack_bytes, same_rack_bytes, unknown_rack_bytes } = bytes.unwrap_or_default();
        Self { other_rack_bytes, same_rack_bytes, unknown_rack_bytes }
    }

    fn subtract(&mut self, earlier: Self) -> Option<()> {
        self.other_rack_bytes = self.other_rack_bytes.checked_sub(earlier.other_rack_bytes)?;
        self.same_rack_bytes = self.same_rack_bytes.checked_sub(earlier.same_rack_bytes)?;
        self.unknown_rack_bytes = self.unknown_rack_bytes.checked_sub(earlier.unknown_rack_bytes)?;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an answer at `to_ms`, in which each topic has these bytes of producers, and as many that were `quiet`.
    fn answer(to_ms: i64, topics: &[(&str, u64)]) -> RackTraffic {
        let topic = |&(topic, bytes): &(&str, u64)| pb::TopicRackTraffic {
            topic: topic.to_owned(),
            producers: Some(pb::RackBytes { other_rack_bytes: bytes, ..Default::default() }),
            direct: vec![pb::DirectBytes { reason: "quiet".to_owned(), explanation: String::new(), bytes }],
            ..Default::default()
        };
        let (topics, coverage) =
            (topics.iter().map(topic).collect(), pb::UsageCoverage { to_ms, ..Default::default() });
        RackTraffic::from_pb(pb::SumRackTrafficResponse { topics, coverage: Some(coverage), ..Default::default() })
    }

    #[test]
    fn measurement_has_only_the_new_bytes_even_of_a_topic_that_is_deleted_meanwhile() {
        let before = answer(10, &[("", 100), ("busy", 5), ("deleted", 40), ("idle", 7)]);
        let measured = answer(20, &[("", 141), ("busy", 8), ("idle", 7), ("new", 2)]).since(before).unwrap();
        assert_eq!(measured.topics, answer(0, &[("", 1), ("busy", 3), ("new", 2)]).topics);
        assert_eq!((measured.from_ms, measured.to_ms), (10, 20));
    }

    #[test]
    fn measurement_fails_rather_than_show_old_bytes_of_a_topic_that_is_created_again_or_brought_back() {
        let fails = |before, after| answer(20, after).since(answer(10, before)).is_err();
        assert!(fails(&[("t", 50)], &[("", 50), ("t", 1)]), "created again");
        assert!(fails(&[("", 50)], &[("t", 50)]), "the only deleted one is back");
        assert!(fails(&[("", 70)], &[("", 20), ("t", 50)]), "one of two is back");
        assert!(!fails(&[("t", 50)], &[]), "the caller may not see the deleted ones");
    }

    #[test]
    fn measurement_fails_if_a_broker_answers_only_once_or_has_lost_its_figures() {
        let (mut silent, mut restarted) = (answer(10, &[]), answer(20, &[]));
        silent.coverage.doubts.push("broker 2 does not answer".to_owned());
        restarted.coverage.known_since_ms = 15;
        assert!(answer(20, &[]).since(silent.clone()).is_err());
        assert!(restarted.since(answer(10, &[])).is_err());
        assert_eq!(silent.clone().since(silent).unwrap().coverage.doubts.len(), 1);
    }
}
