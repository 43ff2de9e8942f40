//! Runs with all features at once: backups, mirrors, a queue, a key index and moves. Each feature keeps its own judges.
//! These modules add the rules between them.
//!
//! | module | job |
//! |---|---|
//! | `plan` | settings of such a run |
//! | `results`, `ledger` | what workers and a consumer write before they record their progress |
//! | `effects` | no job is finished in a backup, and no offset committed, without those records |
//! | `lost` | a partition stores what it has lost, also in mirrors and backups |
//! | `restored` | the same after a restore past lost objects, where the queue and the key index must tell of it |

mod effects;
pub(crate) mod ledger;
mod lost;
pub(crate) mod plan;
mod restored;
pub(crate) mod results;

use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_coordination::metadata::commands::MetadataCommand;
use flowstone_protocol::internal::{QueueAction, QueueRequest, QueueTopic};

use self::plan::{CombinedPlan, Focus};
use crate::World;
use crate::archive::plan::ArchivePlan;
use crate::broker::host::Host;
use crate::clients::callers::To;
use crate::coordination::{Command, METADATA};
use crate::index::plan::IndexPlan;
use crate::mirror::plan::MirrorPlan;
use crate::names::Kind;
use crate::plan::{Fault, Plan};
use crate::queues::QUEUE;
use crate::queues::plan::QueuePlan;

impl Plan {
    /// Derives random settings from a seed, for a short run with all features.
    pub fn combined(seed: u64) -> Self {
        let all =
            [Focus::Circle, Focus::Circle, Focus::Transactions, Focus::Transactions, Focus::LostJobs, Focus::LostKeys];
        Self::combined_with(seed, all[Random::for_purpose(seed, 60).index(all.len())])
    }

    /// Does the same for one focus.
    pub fn combined_with(seed: u64, focus: Focus) -> Self {
        let (mut plan, mut random) = (Self::with_queue(seed), Random::for_purpose(seed, 61));
        plan.combined = Some(CombinedPlan { focus, restores: random.one_in(3) });
        (plan.brokers, plan.relaxed) = (4, false);
        (plan.groups, plan.plain_groups) = (if focus == Focus::Circle { 2 } else { 1 }, 1);
        plan.archive = Some(ArchivePlan::of_combined(&mut random));
        plan.mirror = Some(MirrorPlan { copiers: 1, ..MirrorPlan::drawn(&mut random) });
        let mut index = IndexPlan { begins_at: Duration::ZERO, ..IndexPlan::drawn(&mut random) };
        if focus == Focus::LostKeys {
            // Retention would end the loss before it is judged.
            index = IndexPlan { has_transactions: false, ..index.without_retention() };
        }
        plan.index = Some(index);
        let queue = plan.queue.take().expect("the plan has a queue");
        let accepts_in_transactions = queue.accepts_in_transactions && focus == Focus::Transactions;
        plan.queue = Some(QueuePlan {
            rules: flowstone_queues::Rules {
                has_dead_letters: true,
                drops_failed: false,
                has_other_leaders: plan.groups > 1,
                ..queue.rules
            },
            workers: 2,
            has_transactions: queue.has_transactions && focus != Focus::LostJobs,
            accepts_in_transactions,
            kafka_permille: if accepts_in_transactions { 0 } else { queue.kafka_permille },
            has_operator: false,
            has_seeks: false,
            is_calm: false,
            may_lose_entries: focus == Focus::LostJobs,
            is_compacted: false,
            has_control_offsets: false,
            ..queue
        });
        let loses_end = matches!(focus, Focus::LostJobs | Focus::LostKeys);
        plan.faulty_for = Duration::from_secs(if loses_end { 5 } else { 3 });
        plan.fault_gap = Duration::from_millis([400, 800][random.index(2)]);
        plan.faults = vec![Fault::Transfer, Fault::Trim];
        // A majority is lost only in a cluster without other damage or moves. Recovering it moves replicas too.
        if !loses_end {
            let of_archive = [Fault::StoreDown, Fault::StoreSlow, Fault::DeposeController, Fault::StarveTasks];
            let mut others = [&Fault::ALL[..], &Fault::OF_INDEX, &of_archive].concat();
            others.retain(|fault| *fault != Fault::LoseMajority);
            plan.faults.extend([Fault::Move, Fault::Move]);
            plan.faults.extend((0..3).map(|_| others[random.index(others.len())]));
        }
        plan
    }

    pub(crate) fn has_focus(&self, focus: Focus) -> bool {
        self.combined.is_some_and(|it| it.focus == focus)
    }
}

impl World {
    /// Creates the queue in the metadata, where backups look for it, and starts what the focus needs.
    pub(crate) fn start_combined(&mut self) {
        let Some(plan) = self.plan.combined else { return };
        self.add_finite_caller(async |caller| {
            caller.until(|world| world.groups[0].version > 0).await;
            let create = async |host: Host| {
                let (name, topic_id) = (Kind::Records.topic().to_owned(), Kind::Records.topic_id().to_bytes().to_vec());
                let request = QueueRequest {
                    action: QueueAction::Create.into(),
                    name: "jobs".to_owned(),
                    id: QUEUE.0,
                    topics: vec![QueueTopic { name, topic_id: topic_id.into(), ..QueueTopic::default() }],
                    ..QueueRequest::default()
                };
                host.process
                    .submit(METADATA, Command::metadata(MetadataCommand::Queue(Box::new(request))))
                    .await
                    .map(drop)
            };
            caller.insist(To::Leader(METADATA), create).await;
        });
        match plan.focus {
            Focus::Circle => {}
            Focus::Transactions => self.add_finite_caller(results::consume),
            Focus::LostJobs => self.add_caller(async |caller| lost::lose_end(&caller, Kind::Records.first()).await),
            Focus::LostKeys => self.add_caller(async |caller| lost::lose_end(&caller, Kind::Indexed.first()).await),
        }
    }

    /// Sometimes makes `broker` a leader of the queue, while a step of a backup is on its way there.
    pub(crate) fn on_late_call(&mut self, broker: usize) {
        if self.plan.has_focus(Focus::Circle) && self.random.one_in(3) {
            self.later(Duration::ZERO, move |world| {
                let to = world.groups[0].wanted.iter().find(|place| place.broker == broker).map(|place| place.replica);
                if let Some(leader) = world.leader_of(0).filter(|leader| *leader != broker && to.is_some()) {
                    world.transfer_to(0, leader, to);
                }
            });
        }
    }

    /// Returns whether the queue may get jobs.
    pub(crate) fn has_queue(&self) -> bool {
        let is_created = self.archive.table.as_ref().is_some_and(|table| table.queue_table().with_id(QUEUE).is_some());
        self.groups[0].version > 0 && (is_created || self.plan.combined.is_none())
    }

    /// Judges the lost ranges and all backups, and perhaps restores one. The features' own endings must have run.
    pub(crate) fn finish_combined(&mut self, plan: CombinedPlan) {
        if self.back_up().is_none() {
            return;
        }
        if let Err(what) = self.judge_stored_losses() {
            return self.fail(&what);
        }
        self.judge_backups(&[]);
        if plan.restores && self.broken().is_none() {
            self.restore_past_losses();
        }
    }
}
