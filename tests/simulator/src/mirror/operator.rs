//! What happens to mirrors besides copying: people freeze the source, promote, and use the destination too early, and
//! the source loses records.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use flowstone_archive::Env;
use flowstone_mirror::{Mode, Outcome};
use flowstone_protocol::{
    BatchHeader, Compression, Error, ErrorCode, Offset, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence,
    TopicPartition,
};
use flowstone_replication::{Acks, Permit};

use super::plan::{MirrorPlan, Promotion};
use super::{COPIED_GROUP, copiers, destination};
use crate::World;
use crate::broker::host::Host;
use crate::broker::process::reply_to;
use crate::clients::callers::{Caller, To};
use crate::coordination::Command;
use crate::names::Kind;

/// The offset that the group commits at the destination. No copier has it.
pub(super) const OWN_OFFSET: Offset = Offset::new(1 << 40);
/// Time that a source needs to return from a copy. No request of a copier is under way for that long.
const RETURN_TAKES: Duration = Duration::from_secs(6);
/// Ids of the producers that write to the mirror of the main topic.
const PRODUCER_IDS: Range<i64> = 1 << 30..1 << 31;

/// Returns whether a client has sent this batch to a mirror.
pub(super) fn is_of_client(header: &BatchHeader) -> bool {
    PRODUCER_IDS.contains(&header.producer_id.get()) && !header.attributes.is_transactional()
}

impl World {
    pub(super) fn start_mirror_operator(&mut self, plan: MirrorPlan) {
        let has_mirrors =
            |world: &Self| world.mirrored().iter().all(|(_, mirror)| world.groups[world.group_of(*mirror)].version > 0);
        self.add_finite_caller(async move |caller| {
            caller.until(has_mirrors).await;
            while !caller.with(|world| world.stops_sending).await {
                if write(&caller).await.is_err_and(|error| error.code == ErrorCode::TopicReadOnly) {
                    caller.tell(|world| world.counts.writes_refused_by_mirror += 1);
                }
                caller.idle(100, 1_200).await;
            }
        });
        if plan.has_own_offset && self.plan.members > 0 {
            self.add_finite_caller(async move |caller| {
                caller.until(has_mirrors).await;
                caller.idle(0, 3_000).await;
                let commit = async |host: Host| {
                    let command =
                        Command::commit_offsets(COPIED_GROUP, None, &[(Kind::Mirror.first(), OWN_OFFSET)], None);
                    host.process.submit(Kind::Groups.first(), command).await.map(drop)
                };
                caller.insist(To::Leader(Kind::Groups.first()), commit).await;
            });
        }
        let Some(promotion) = plan.promotion else { return };
        self.add_finite_caller(async move |caller| {
            let millis = plan.promotion_at.as_millis() as u64;
            caller.idle(millis, millis).await;
            caller.until(has_mirrors).await;
            while !caller.with(|world| world.is_healing).await && !promote(&caller, promotion).await {
                caller.idle(300, 1_000).await;
            }
        });
    }

    /// Causes [`Fault::LoseRecords`](crate::Fault::LoseRecords), if the mirror gets ahead of the replica that is cut off.
    pub(crate) fn lose_copied_records(&mut self) {
        let copied = |world: &Self| world.transcripts.of(Kind::Mirror.first()).end();
        let may_begin = copied(self) > Offset::ZERO && !self.may_have_lost(Kind::Records.first());
        let Some(survivor) = self.groups[0].wanted.last().map(|place| place.broker).filter(|_| may_begin) else {
            return;
        };
        let kept = self.transcripts.of(Kind::Records.first()).end();
        self.sever(&[survivor], true);
        self.add_caller(async move |caller| {
            while caller.with(move |world| copied(world) <= kept && !world.is_healing).await {
                caller.idle(50, 300).await;
            }
            caller.tell(move |world| {
                let was_whole = !world.may_have_lost(Kind::Records.first());
                world.lose_majority(0);
                let returns = world.plan.mirror.as_ref().is_some_and(|plan| plan.returns_from_copy);
                if returns && was_whole && world.may_have_lost(Kind::Records.first()) {
                    world.mirroring.source_away_until = world.now + RETURN_TAKES;
                    world.counts.returns_from_copy += 1;
                }
                world.sever(&[survivor], false);
            });
        });
    }

    /// Returns the names of the source's topics, and those of their mirrors.
    fn mirrored_names(&self) -> (Vec<String>, Vec<String>) {
        let name = |tp: TopicPartition| Kind::of(tp.topic).topic().to_owned();
        let firsts = self.mirrored().into_iter().filter(|(source, _)| source.partition.get() == 0);
        firsts.map(|(source, mirror)| (name(source), name(mirror))).unzip()
    }
}

/// Tries the promotion once, and returns whether it has succeeded. Then the source's clients go on.
pub(super) async fn promote(caller: &Caller, promotion: Promotion) -> bool {
    let (sources, mirrors) = caller.with(|world| world.mirrored_names()).await;
    let Promotion::Planned { stops_clients, freezes } = promotion else {
        let is_promoted = destination::end(caller, mirrors).await.is_ok();
        caller.tell(move |world| {
            world.mirroring.is_promoted = is_promoted;
            world.counts.promotions_forced += u64::from(is_promoted);
        });
        return is_promoted;
    };
    caller.tell(move |world| {
        (world.mirroring.stops_clients, world.mirroring.end_asked_at) = (stops_clients, Duration::ZERO)
    });
    if freezes {
        caller.idle(0, 300).await;
        destination::freeze(caller, sources.clone(), false).await;
        caller.tell(|world| world.counts.freezes += 1);
    }
    let outcome = copiers::run(caller, Mode::Promote(Arc::new(|_| true))).await;
    let is_promoted = matches!(outcome, Some(Outcome::Promoted { .. }));
    caller.tell(move |world| {
        world.note("promotion", &[u64::from(is_promoted)], || format!("{outcome:?}"));
        (world.mirroring.is_promoted, world.mirroring.stops_clients) = (is_promoted, false);
        match outcome {
            Some(Outcome::Promoted { moved, unverified, .. }) => {
                world.counts.promotions_planned += 1;
                if moved.is_empty() && unverified.is_none() {
                    world.judge_promotion();
                }
            }
            Some(other) => {
                world.counts.promotions_refused += 1;
                world.mirroring.problem = format!("{other:?}");
            }
            None => {}
        }
    });
    if freezes {
        destination::freeze(caller, sources, true).await;
    }
    is_promoted
}

/// Writes a record to the mirror of the main topic.
pub(super) async fn write(caller: &Caller) -> Result<(), Error> {
    let producer = ProducerId::new(PRODUCER_IDS.start + caller.with(World::new_number).await as i64);
    let write = async move |host: Host| {
        let mut builder =
            RecordBatchBuilder::new(Compression::None).producer(producer, ProducerEpoch::new(0), Sequence::new(0));
        builder.append(host.process.now(), None, Some(b"of a client"), [])?;
        let (batch, handle) = (builder.build(), host.process.handle(Kind::Mirror.first())?);
        let header = BatchHeader::parse(&batch)?;
        reply_to(|reply| handle.produce(batch, header, Acks::Quorum, Permit::unbounded(), reply)).await.map(drop)
    };
    caller.call(To::Leader(Kind::Mirror.first()), write).await
}
