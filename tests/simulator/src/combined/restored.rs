//! Restores a backup into a new broker, often past lost objects. Each record must then be readable or in a lost range,
//! and the queue and the key index must tell of the loss.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_archive::backup::Loaded;
use flowstone_archive::{Env, names};
use flowstone_coordination::partition_machine::{QueueCommand, QueueReply};
use flowstone_protocol::{Error, Offset, Record, TopicPartition};
use flowstone_queues::{
    Dispatcher, Effect, Generation, Now, Outcome, Reach, Rules, Settlement, Start, WorkerId, WorkerKind,
};

use crate::World;
use crate::broker::host::Host;
use crate::clients::callers::To;
use crate::index::plan::IndexPlan;
use crate::index::written;
use crate::invariants::Held;
use crate::names::Kind;
use crate::plan::Plan;
use crate::queues::{QUEUE, state_in};

/// Longer than any job's delay.
const DELAY_MAX: Duration = Duration::from_secs(2);
const WORKER: WorkerId = WorkerId(1);
const RULES: Rules = Rules {
    lock: DELAY_MAX,
    deliveries_max: 100,
    locks_max: 100,
    backoff: Duration::ZERO,
    is_ordered: false,
    has_dead_letters: true,
    drops_failed: false,
    is_paused: false,
    delivers_erasures: false,
    has_other_leaders: false,
};

impl World {
    pub(super) fn restore_past_losses(&mut self) {
        // Retention would remove what the judges look for.
        let mut new = Self::new(Plan {
            brokers: 1,
            faults: Vec::new(),
            combined: self.plan.combined,
            mirror: self.plan.mirror.clone(),
            index: self.plan.index.clone().map(IndexPlan::without_retention),
            ..self.plan.of_restored()
        });
        let judged = self.restore_without(&mut new, Self::choose_objects).map(|it| self.judge_restored(&mut new, &it));
        self.end_restored(new);
        match judged {
            Some(Ok(())) => self.counts.clusters_restored += 1,
            Some(Err(what)) => self.fail(&format!("restore: {what}")),
            None => self.fail("no backup was restored"),
        }
    }

    /// Returns the keys of about a third of a backup's objects, or none.
    fn choose_objects(&mut self, loaded: &Loaded) -> Vec<String> {
        let is_damaged = !self.random.one_in(4);
        let objects = loaded.cuts.values().flat_map(|cut| cut.objects());
        objects.filter(|_| is_damaged && self.random.one_in(3)).map(|object| names::object(&object.name)).collect()
    }

    fn judge_restored(&mut self, new: &mut Self, loaded: &Loaded) -> Held {
        let restored = new.read_restored(loaded).ok_or("the new cluster cannot be read")?;
        self.judge(loaded, &restored, &[])?;
        let table = new.archive.table.clone().expect("the cluster has metadata");
        for (old, records) in &self.contents_of(loaded).partitions {
            let (kind, cut) = (Kind::of(old.topic), &loaded.cuts[old]);
            let tp = TopicPartition::new(new.plan.topic_id(kind), old.partition);
            let (lost, all) = (table.lost(tp), Vec::from_iter(records.visible()));
            for range in loaded.table.lost(*old).iter().filter(|range| range.offsets().end <= cut.end) {
                if !lost.has(range) {
                    return Err(format!("unknown loss: the backup has {range:?} in {old}, and the restore {lost:?}"));
                }
                self.counts.combined_ranges_restored += 1;
            }
            let left: BTreeSet<Offset> = restored.partitions[old].visible().map(|record| record.offset).collect();
            let newest: BTreeMap<_, _> = all.iter().map(|record| (&record.key, record.offset)).collect();
            let is_compacted = self.is_compacted(*old);
            let must_stay = |it: &&Record| !is_compacted || (it.value.is_some() && newest[&it.key] == it.offset);
            let gone: Vec<&Record> = all.iter().filter(must_stay).filter(|it| !left.contains(&it.offset)).collect();
            if let Some(record) = gone.iter().find(|record| !lost.contains(record.offset)) {
                return Err(format!("unknown loss: {tp} lacks offset {}, and stores {lost:?}", record.offset));
            }
            self.counts.combined_records_lost += gone.len() as u64;
            if kind == Kind::Records {
                let state = cut.checkpoint.as_ref().and_then(|cut| state_in(&cut.machine)).unwrap_or_default();
                let open =
                    all.iter().map(|job| job.offset).filter(|it| *it >= state.next || state.open.contains_key(it));
                new.judge_restored_queue(tp, open.collect(), left);
            } else if kind == Kind::Indexed {
                let keys = gone.iter().map(|it| (written(it).0, it.value.is_some() && newest[&it.key] == it.offset));
                new.judge_lost_keys(tp, keys.collect());
            }
        }
        Ok(())
    }

    /// Checks that the queue serves the `open` jobs of the backup whose records are `left`, and counts the others.
    fn judge_restored_queue(&mut self, tp: TopicPartition, open: BTreeSet<Offset>, left: BTreeSet<Offset>) {
        self.add_finite_caller(async move |caller| {
            let (served, removed) = caller.insist(To::Leader(tp), async move |host: Host| host.drain(tp).await).await;
            let unserved = Vec::from_iter(open.difference(&served).copied());
            caller.tell(move |world| {
                world.counts.combined_jobs_lost += unserved.len() as u64;
                if served.intersection(&left).ne(open.intersection(&left)) {
                    world.fail(&format!("queue: {tp} serves {served:?}, but the backup's open jobs are {open:?}"));
                } else if unserved.len() as u64 > removed {
                    world.fail(&format!("unknown loss: the queue lacks {unserved:?} of {tp}, and counts {removed}"));
                }
            });
        });
        self.wait_for_callers("the queue cannot be read");
    }
}

impl Host {
    /// Lets a dispatcher finish all jobs of `tp`, without storing that. Returns the jobs that it has delivered or made dead
    /// letters, and the number that it has counted as removed.
    async fn drain(&self, tp: TopicPartition) -> Result<(BTreeSet<Offset>, u64), Error> {
        let reply = self.command_queues(tp, QueueCommand::Load(QUEUE)).await?;
        let QueueReply::Loaded(loaded) = reply else { unreachable!("{reply:?} answers no load") };
        let (status, mut dispatcher) = (self.process.handle(tp)?.status(), Dispatcher::new(QUEUE, RULES, 1));
        let mut now = Now { monotonic: Duration::ZERO, wall: self.process.now().after(DELAY_MAX) };
        let slot = dispatcher.load(tp, loaded, Start { generation: Generation(1), offset: Offset::ZERO }, now);
        dispatcher.trimmed(slot, status.log_start, Offset::ZERO, now);
        dispatcher.join(WORKER, WorkerKind::Stream, Reach::Topics([tp.topic].into()), usize::MAX);
        dispatcher.credit(WORKER, 1_000);
        now.monotonic += DELAY_MAX;
        let (mut served, mut removed) = (BTreeSet::new(), 0);
        loop {
            let effects = dispatcher.poll(now);
            if effects.is_empty() {
                return Ok((served, removed));
            }
            for effect in effects {
                match effect {
                    Effect::Read { from, .. } if from < status.high_watermark => {
                        dispatcher.read(slot, from, Ok(self.read_block(tp, from, 4 << 10).await?), now);
                    }
                    Effect::Write { .. } => dispatcher.written(slot, now),
                    Effect::DeadLetters { letters, .. } => {
                        served.extend(letters.iter().map(|letter| letter.offset));
                        dispatcher.letters_written(slot, Ok(()), now);
                    }
                    Effect::Deliver { delivery, .. } => {
                        served.extend(delivery.jobs().iter().map(|job| job.offset()));
                        let accepts = delivery.ranges().into_iter().map(|it| Settlement {
                            first: it.first,
                            count: it.count.into(),
                            lock: Some(it.lock),
                            outcome: Outcome::Accept,
                        });
                        dispatcher.settle(WORKER, 0, tp, &Vec::from_iter(accepts), now);
                    }
                    Effect::Counted { counts, .. } => removed += counts.removed,
                    Effect::Read { .. } | Effect::Settled { .. } | Effect::Revoked { .. } => {}
                    Effect::Handled { .. } | Effect::Check { .. } | Effect::Overdue { .. } => {
                        unreachable!("a restored queue has no operator and no pending accept: {effect:?}")
                    }
                }
            }
        }
    }
}
