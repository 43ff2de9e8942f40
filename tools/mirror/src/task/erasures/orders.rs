//! [`Orders`]: confirms a source's orders to erase, and carries them out in the partitions that have parted from it.
//!
//! | the partition | what an order needs there |
//! |---|---|
//! | has caught up since the order | the erasures of the source's list. The mirror has no other records of the keys |
//! | has parted after the order | an erasure up to the order's bound. Later records belong to a key's next life |
//! | has parted before the order | an erasure up to the partition's own end |
//!
//! A partition that has parted does not grow. So repeating an order there changes nothing, and no state must be stored.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::metadata::known_mirrors::orders::HASH_BYTES;
use flowstone_protocol::{Offset, Timestamp, pb};

use super::condition::{Condition, Course};
use super::lists::Lists;
use super::sides::{Failure, Sides};
use crate::task::mirror_records;

/// How far a mirror has come with an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Open,
    RecordsGone,
    AllGone,
}

/// The erasure with which a partition of the mirror has carried out an order.
#[derive(Clone, Copy, Debug)]
enum Begun {
    /// The partition has no record that the order covers.
    Needless,
    At {
        history: u64,
        index: u64,
    },
}

/// The orders of one pass.
pub(super) struct Listed<'a> {
    pub(super) source: &'a pb::RegisteredMirror,
    /// The source has measured the orders' ages before the destination's clock had this time.
    pub(super) answered_by: Timestamp,
    pub(super) conditions: &'a [Condition],
}

/// What one mirror topic has begun for the orders that are still open.
#[derive(Debug, Default)]
pub(super) struct Orders {
    /// By the order's number and the partition.
    begun: BTreeMap<(u64, i32), Begun>,
}

impl Listed<'_> {
    /// Returns whether the partition was still a copy of its source after `order`.
    fn has_outlasted(&self, order: &pb::ErasureOrder, condition: Condition) -> bool {
        condition.caught_up_at >= self.answered_by.before(Duration::from_millis(order.age_ms))
    }

    fn partitions(&self) -> impl Iterator<Item = (i32, Condition)> {
        (0..).zip(self.conditions.iter().copied())
    }
}

impl Orders {
    /// Returns a number that changes when the mirror begins further erasures.
    pub(super) fn fingerprint(&self) -> u64 {
        self.begun.keys().fold(0, |sum, (number, _)| sum.wrapping_add(*number))
    }

    /// Forgets the erasures that a recovery of the mirror may have lost.
    pub(super) fn enter(&mut self, mirror: &[pb::ErasureProgress]) {
        self.begun.retain(|(_, partition), begun| match (*begun, progress_in(mirror, *partition)) {
            (Begun::At { history, .. }, Some(progress)) => history == progress.history,
            _ => true,
        });
    }

    /// Carries the orders out in the partitions that have parted, or only looks whether an operator has done so. Returns
    /// whether they have begun all.
    pub(super) async fn carry_out(&mut self, sides: Sides<'_>, listed: &Listed<'_>) -> Result<bool, Failure> {
        let first_open = listed.source.orders.first().map_or(u64::MAX, |order| order.number);
        self.begun.retain(|(number, _), _| *number >= first_open);

        let mut has_all = true;
        for order in listed.source.orders.iter().filter(|order| !order.is_forgotten) {
            let mut due: Vec<(i32, Condition)> = listed.partitions().collect();
            due.retain(|(partition, condition)| {
                condition.course == Course::Parted && !self.begun.contains_key(&(order.number, *partition))
            });
            if due.is_empty() || self.carry_out_one(sides, listed, order, due).await? {
                continue;
            }

            has_all = false;
            // Orders are confirmed in their order, so looking for later ones would be in vain.
            if !sides.erases() {
                break;
            }
        }
        Ok(has_all)
    }

    /// Returns whether all the partitions that are `due` have begun `order`.
    async fn carry_out_one(
        &mut self,
        sides: Sides<'_>,
        listed: &Listed<'_>,
        order: &pb::ErasureOrder,
        due: Vec<(i32, Condition)>,
    ) -> Result<bool, Failure> {
        let request = pb::ReadErasureOrderRequest { topic_id: sides.mirror.topic_id.clone(), number: order.number };
        let hashes = sides.from.mirrors().copying().read_order(request).await?.hashes;
        if hashes.is_empty() {
            return Ok(false);
        }

        let own_ends = own_ends(sides).await?;
        // A partition that was copied on meanwhile may end with records from after the order.
        let present = sides.conditions();

        let mut has_all = true;
        for (partition, condition) in due {
            let is_still_parted = present.get(partition as usize).is_some_and(|now| now.course == Course::Parted);
            let Some(own_end) = own_ends.get(&partition).copied().filter(|_| is_still_parted) else {
                has_all = false;
                continue;
            };

            let target = Target { sides, order, hashes: &hashes, partition, own_end };
            let begun = if order.number <= listed.source.orders_records_to {
                target.find_again().await?
            } else {
                target.begin(listed.has_outlasted(order, condition)).await?
            };
            if let Some(begun) = begun {
                self.begun.insert((order.number, partition), begun);
            } else {
                has_all = false;
            }
        }
        Ok(has_all)
    }

    /// Sets the numbers up to which `report` confirms the orders. `mirror` is the progress in the mirror's own indexes.
    pub(super) fn confirm(
        &self,
        listed: &Listed<'_>,
        lists: &Lists,
        mirror: &pb::GetErasureProgressResponse,
        report: &mut pb::KnownMirror,
    ) {
        if listed.conditions.is_empty() {
            return;
        }

        let mut slowest = if mirror.has_unreached_copies { Stage::RecordsGone } else { Stage::AllGone };
        for order in &listed.source.orders {
            let mut stage = Stage::AllGone;
            for (partition, condition) in listed.partitions() {
                stage = stage.min(match condition.course {
                    // The source asks for a real order before it calls such a mirror done.
                    Course::Parted if order.is_forgotten => Stage::AllGone,
                    Course::Parted => self.stage_of_parted(order, partition, &mirror.partitions),
                    _ if !listed.has_outlasted(order, condition) => Stage::Open,
                    // The copied topic was undeleted after the order, and the mirror is equal to it.
                    _ if order.topic_id != report.topic_id => Stage::AllGone,
                    _ => stage_in_list(order, partition, listed.source, lists),
                });
            }
            if order.number <= listed.source.orders_records_to {
                stage = stage.max(Stage::RecordsGone);
            }

            slowest = slowest.min(stage);
            if slowest >= Stage::RecordsGone {
                report.orders_records_to = order.number;
            }
            if slowest == Stage::AllGone {
                report.orders_gone_to = order.number;
            }
        }
    }

    fn stage_of_parted(&self, order: &pb::ErasureOrder, partition: i32, mirror: &[pb::ErasureProgress]) -> Stage {
        match (self.begun.get(&(order.number, partition)), progress_in(mirror, partition)) {
            (Some(Begun::Needless), _) => Stage::AllGone,
            (Some(Begun::At { history, index }), Some(progress)) if *history == progress.history => {
                reached(*index, progress)
            }
            _ => Stage::Open,
        }
    }
}

/// Returns how far the source's list has brought the erasures of `order` to a partition.
fn stage_in_list(order: &pb::ErasureOrder, partition: i32, source: &pb::RegisteredMirror, lists: &Lists) -> Stage {
    let Some(bound) = bound_in(order, partition) else { return Stage::AllGone };
    // The list has gone with its topic. The partition is about to stop, and then gets the order itself.
    if order.topic_id != source.topic_id {
        return Stage::Open;
    }

    // A recovery of the source may have lost the erasure. The status then goes by the list that the source has now.
    let has_list = source.partitions.iter().any(|latest| latest.partition == partition);
    match lists.progress_in(partition) {
        Some(progress) if progress.history == bound.history => reached(bound.index, &progress),
        Some(_) => Stage::AllGone,
        None if !has_list && source.problem.is_empty() => Stage::AllGone,
        None => Stage::Open,
    }
}

fn reached(index: u64, progress: &pb::ErasureProgress) -> Stage {
    if progress.records_to < index {
        Stage::Open
    } else if progress.gone_to < index {
        Stage::RecordsGone
    } else {
        Stage::AllGone
    }
}

fn bound_in(order: &pb::ErasureOrder, partition: i32) -> Option<&pb::ErasureBound> {
    order.bounds.iter().find(|bound| bound.partition == partition)
}

fn progress_in(mirror: &[pb::ErasureProgress], partition: i32) -> Option<&pb::ErasureProgress> {
    mirror.iter().find(|progress| progress.partition == partition)
}

/// Returns the ends of the mirror's partitions that have a leader.
async fn own_ends(sides: Sides<'_>) -> Result<BTreeMap<i32, i64>, Failure> {
    let described = sides.to.admin().describe_topic(&sides.mirror.mirror_topic).await?;
    let known = described.partitions.iter().filter(|partition| partition.error.is_none());
    Ok(known.map(|partition| (partition.partition, partition.high_watermark)).collect())
}

/// One order in one partition that has parted.
struct Target<'a> {
    sides: Sides<'a>,
    order: &'a pb::ErasureOrder,
    hashes: &'a Bytes,
    partition: i32,
    own_end: i64,
}

impl Target<'_> {
    /// Begins the order. Returns `None` if the mirror still lacks it.
    async fn begin(&self, has_outlasted: bool) -> Result<Option<Begun>, Failure> {
        let end = match self.bound() {
            Some(bound) if bound.end < self.own_end && (has_outlasted || self.has_tombstone(&bound).await?) => {
                bound.end
            }
            _ => self.own_end,
        };
        self.erase_to(end, !self.sides.erases()).await
    }

    /// Returns the erasure of an order whose records were confirmed earlier, to watch its tombstones and backups. That
    /// has gone up to the partition's end already, or must keep its bound.
    async fn find_again(&self) -> Result<Option<Begun>, Failure> {
        if let Some(begun) = self.erase_to(self.own_end, true).await? {
            return Ok(Some(begun));
        }
        let end = self.bound().map_or(0, |bound| bound.end.min(self.own_end));
        self.erase_to(end, !self.sides.erases()).await
    }

    /// Returns how far the source has erased; `None` if it had lost the copied topic before the order.
    fn bound(&self) -> Option<pb::ErasureBound> {
        let is_of_copied_topic = self.order.topic_id == self.sides.mirror.topic_id;
        is_of_copied_topic.then(|| bound_in(self.order, self.partition).copied().unwrap_or_default())
    }

    /// Returns whether the mirror has copied the tombstone of `bound`, and so has parted only after the order. A source
    /// that has gone back may write its tombstone at the offset of an older one.
    async fn has_tombstone(&self, bound: &pb::ErasureBound) -> Result<bool, Failure> {
        let Some(from_ms) = bound.tombstone_from_ms else { return Ok(false) };
        let offset = Offset::new(bound.end - 1);
        let topic = &self.sides.mirror.mirror_topic;
        let read = mirror_records::read(self.sides.to, topic, self.partition, offset..offset.next()).await?;

        let records = read.map_err(|error| error.message)?.records;
        let found = records.iter().find(|record| record.offset == offset);
        Ok(found.is_some_and(|record| record.value.is_none() && record.timestamp.get() >= from_ms))
    }

    /// Erases the order's keys below `end`. Returns `None` if the mirror lacks one of these erasures.
    async fn erase_to(&self, end: i64, validate_only: bool) -> Result<Option<Begun>, Failure> {
        if end <= 0 {
            return Ok(Some(Begun::Needless));
        }

        let begun_at = i64::try_from(self.order.number).ok();
        let mut erasures = Vec::new();
        for hash in self.hashes.as_chunks::<HASH_BYTES>().0 {
            erasures.push(pb::ErasedHash { hash: self.hashes.slice_ref(hash), end, begun_at, ..Default::default() });
        }
        let request = pb::RepeatErasuresRequest { validate_only, ..self.sides.repetition(self.partition, erasures) };
        let answer = self.sides.repeat(&request).await?;

        if answer.indexes.len() != request.erasures.len() || answer.indexes.contains(&0) {
            return Ok(None);
        }
        Ok(answer.indexes.iter().max().map(|index| Begun::At { history: answer.history, index: *index }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the numbers that a topic with one partition confirms of the orders 10 and 20, which were placed at those
    /// times and found nothing at the source. If it has parted, it has begun them at the indexes 1 and 2.
    fn confirmed(course: Course, caught_up_at: i64, mirror: &pb::GetErasureProgressResponse) -> (u64, u64) {
        let orders = [10, 20].map(|number| pb::ErasureOrder { number, age_ms: 100 - number, ..Default::default() });
        let source = pb::RegisteredMirror { orders: orders.to_vec(), ..Default::default() };
        let conditions = [Condition { course, caught_up_at: Timestamp::new(caught_up_at) }];
        let listed = Listed { source: &source, answered_by: Timestamp::new(100), conditions: &conditions };
        let begun = [((10, 0), Begun::At { history: 0, index: 1 }), ((20, 0), Begun::At { history: 0, index: 2 })];

        let mut report = pb::KnownMirror::default();
        Orders { begun: begun.into() }.confirm(&listed, &Lists::default(), mirror, &mut report);
        (report.orders_records_to, report.orders_gone_to)
    }

    #[test]
    fn following_partition_confirms_only_the_orders_since_which_it_has_caught_up() {
        let mut mirror = pb::GetErasureProgressResponse::default();
        assert_eq!(confirmed(Course::Following, 9, &mirror), (0, 0));
        assert_eq!(confirmed(Course::Following, 15, &mirror), (10, 10));
        assert_eq!(confirmed(Course::Promoted, 15, &mirror), (10, 10));

        mirror.has_unreached_copies = true;
        assert_eq!(confirmed(Course::Following, 99, &mirror), (20, 0));
    }

    #[test]
    fn parted_partition_confirms_as_far_as_its_own_erasures_are_done() {
        for (history, records_to, gone_to, expected) in [(0, 0, 0, (0, 0)), (0, 2, 1, (20, 10)), (1, 2, 2, (0, 0))] {
            let partitions = vec![pb::ErasureProgress { history, records_to, gone_to, ..Default::default() }];
            let mirror = pb::GetErasureProgressResponse { partitions, has_unreached_copies: false };
            assert_eq!(confirmed(Course::Parted, 99, &mirror), expected);
        }
    }
}
