//! The end of a run with mirrors: they catch up, a planned promotion succeeds, and readers get the source's records.

use std::time::Duration;

use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::records;
use flowstone_protocol::{Error, ErrorCode, Offset, Record, TopicPartition};
use flowstone_replication::ReadRequest;

use super::COPIED_GROUP;
use super::operator::{OWN_OFFSET, promote, write};
use super::plan::Promotion;
use crate::World;
use crate::broker::host::Host;
use crate::broker::process::reply_to;
use crate::clients::callers::{Caller, To};
use crate::clients::members::GROUP;
use crate::clients::transactors::Aborted;
use crate::invariants::Held;
use crate::names::Kind;

/// What a `read_committed` reader gets from a partition.
struct Contents {
    start: Offset,
    end: Offset,
    records: Vec<Record>,
}

impl World {
    /// Lets the mirrors catch up, and judges them. The clients must have finished.
    pub(crate) fn finish_mirrors(&mut self) {
        let (now, promotion) = (self.now, self.plan.mirror.as_ref().and_then(|plan| plan.promotion));
        self.add_finite_caller(async move |caller| {
            while !caller.with(move |world| world.has_caught_up(now)).await {
                caller.idle(100, 100).await;
            }
            if let Some(Promotion::Planned { .. }) = promotion {
                let quietly = Promotion::Planned { stops_clients: false, freezes: false };
                // After a clock has gone back, offsets may be refused for an hour, and with them the promotion.
                let is_due = |world: &mut Self| {
                    !world.mirroring.is_promoted && world.mirroring.stopped.is_empty() && world.counts.clock_jumps == 0
                };
                while caller.with(is_due).await && !promote(&caller, quietly).await {}
            }
        });
        self.wait_for_callers("the mirrors do not catch up, or are not promoted");
        self.judge_mirrors();
        self.add_finite_caller(async |caller| {
            while caller.with(|world| world.mirroring.is_promoted).await && write(&caller).await.is_err() {
                caller.idle(100, 100).await;
            }
            for (_, mirror) in caller.with(|world| world.mirrored()).await {
                let contents = caller.insist(To::Leader(mirror), async move |host| read_all(host, mirror).await).await;
                caller.tell(move |world| {
                    if let Err(what) = world.judge_contents(mirror, &contents) {
                        world.fail(&format!("mirror: a reader of {mirror}: {what}"));
                    }
                });
            }
            judge_group(&caller).await;
        });
        self.wait_for_callers("a mirror cannot be read, or takes no records after its promotion");
    }

    /// Returns whether each mirror that is still copied has its source's records, and was synced after `since`.
    fn has_caught_up(&self, since: Duration) -> bool {
        let pairs = self.mirrored();
        let is_over = |mirror: &TopicPartition| self.mirroring.has_ended || self.mirroring.stopped.contains(mirror);
        let has_all = |(source, mirror): &(TopicPartition, TopicPartition)| {
            is_over(mirror) || self.transcripts.of(*mirror).end() == self.transcripts.of(*source).end()
        };
        let is_synced = self.mirroring.synced_at > since || self.counts.clock_jumps > 0;
        pairs.iter().all(has_all) && (is_synced || pairs.iter().any(|(_, mirror)| is_over(mirror)))
    }

    fn judge_contents(&self, mirror: TopicPartition, Contents { start, end, records }: &Contents) -> Held {
        if Kind::of(mirror.topic) == Kind::IndexedMirror {
            return self.judge_mirrored_keys(records, *start, *end);
        }
        let transcript = self.transcripts.of(mirror);
        let with_records = transcript.batches.iter().map(|batch| batch.header).filter(|it| it.data_records() > 0);
        // A batch lacks its first records if the source had deleted those.
        let offsets =
            with_records.flat_map(|it| it.next_offset().get() - i64::from(it.record_count)..it.next_offset().get());
        let expected: Vec<_> = offsets.map(Offset::new).filter(|offset| (start..end).contains(&offset)).collect();
        let found: Vec<_> = records.iter().map(|record| record.offset).collect();
        if found == expected || transcript.has_gap {
            Ok(())
        } else {
            Err(format!("it gets {found:?}, not {expected:?}"))
        }
    }
}

/// Checks that the group keeps its own offset at the destination, and is nowhere ahead of the source.
async fn judge_group(caller: &Caller) {
    if caller.with(|world| world.plan.members == 0).await {
        return;
    }
    let read = async |host: Host| {
        Ok((host.group_offsets(COPIED_GROUP, Kind::Mirror).await?, host.group_offsets(GROUP, Kind::Records).await?))
    };
    let (copies, originals) = caller.insist(To::Leader(Kind::Groups.first()), read).await;
    caller.tell(move |world| {
        for ((tp, copy, _), (_, original, _)) in copies.into_iter().zip(originals) {
            let is_own = tp == Kind::Mirror.first() && world.plan.mirror.as_ref().is_some_and(|it| it.has_own_offset);
            if is_own && copy != Some(OWN_OFFSET) {
                world.fail(&format!("mirror: the group's own offset in {tp} is replaced by {copy:?}"));
            } else if !is_own && copy > original {
                world.fail(&format!(
                    "offset ahead: the group is at {copy:?} in {tp}, and at {original:?} at the source"
                ));
            }
        }
    });
}

async fn read_all(host: Host, tp: TopicPartition) -> Result<Contents, Error> {
    let handle = host.process.handle(tp)?;
    let end = reply_to(|reply| handle.read_index(reply)).await?;
    let start = handle.status().log_start;
    let (mut all, mut position) = (Vec::new(), start);
    while position < end {
        let answer = host.read(tp, ReadRequest { committed: true, ..ReadRequest::new(position, 1 << 20) }).await?;
        let (mut aborted, from) = (Aborted::of(&answer), position);
        for (header, bytes) in answer.bytes.chunks.iter().flat_map(|chunk| split_batches(chunk.clone())).flatten() {
            position = header.next_offset();
            if !aborted.has(&header, &bytes) && !header.attributes.is_control() {
                all.extend(records(bytes, 1 << 20)?.flatten().filter(|record| (from..end).contains(&record.offset)));
            }
        }
        if position <= from {
            return Err(Error::new(ErrorCode::TimedOut, format!("a read at offset {from} returns nothing")));
        }
    }
    Ok(Contents { start, end, records: all })
}
