//! Workers that accept jobs inside transactions, and the rule that each such job has exactly one output.

use flowstone_coordination::transactions::commands::AdditionKind;
use flowstone_coordination::transactions::state::TransactionVersion::V2;
use flowstone_protocol::{
    Compression, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, TopicPartition,
};
use flowstone_queues::{Generation, Outcome, Transaction};

use super::outputs::JobId;
use super::workers::Outcomes;
use crate::World;
use crate::broker::host::Host;
use crate::broker::process::reply_to;
use crate::clients::callers::{Caller, To};
use crate::combined::results::{TRANSACTION_TIMEOUT, ask_coordinator};
use crate::coordination::{Answered, Command};
use crate::invariants::Held;
use crate::names::Kind;
use crate::transcript::Fate;

impl World {
    /// Writes an output for the accepted jobs of `outcomes`, passes them to `settle` as accepts in that transaction, and
    /// ends it. Only a run with all features has a real coordinator.
    pub(super) fn transact_jobs(&mut self, mut outcomes: Outcomes, settle: impl FnOnce(&mut Self, Outcomes) + 'static) {
        let given = &self.queueing.judge.given;
        let accepted = outcomes.iter().filter(|(_, outcome)| *outcome == Outcome::Accept);
        let jobs: Vec<_> = accepted.map(|(job, _)| (given[*job].origin.generation, given[*job].value)).collect();
        let partitions = [given[outcomes[0].0].tp, Kind::Plain.first()];
        let (id, has_coordinator) = (self.new_number(), self.plan.combined.is_some());
        let (aborts, is_slow) = (self.goes_wrong(8), self.goes_wrong(8));
        self.add_finite_caller(async move |caller| {
            let own = Transaction { producer: ProducerId::new(id as i64), epoch: ProducerEpoch::new(0) };
            let begun = if has_coordinator { begin(&caller, id, partitions).await } else { Some(own) };
            let outcome = match begun {
                Some(transaction) if write(&caller, transaction, jobs).await => Outcome::AcceptIn(transaction),
                _ => Outcome::Interrupt,
            };
            outcomes.iter_mut().filter(|it| it.1 == Outcome::Accept).for_each(|it| it.1 = outcome.clone());
            caller.tell(move |world| settle(world, outcomes));
            let Some(Transaction { producer, epoch }) = begun else { return };
            // An abort does not wait for the answer, so its marker may overtake the accept.
            let commit = !aborts && is_confirmed(&caller, producer).await;
            caller.idle(0, if is_slow { 2_000 } else { 10 }).await;
            if has_coordinator {
                let end =
                    move |fresh| Command::end_transaction(&id.to_string(), (producer, epoch), commit, false, V2, fresh);
                ask_coordinator(&caller, end).await;
            } else {
                mark(&caller, producer, commit, partitions).await;
            }
        });
    }

    /// Checks that a job which a replica calls committed has had its commit marker.
    pub(super) fn on_accept_committed(&mut self, generation: Generation, tp: TopicPartition, offset: Offset) {
        if !self.transcripts.of(tp).has_gap && !self.queueing.ledger.is_finished(generation, tp, offset) {
            self.fail(&format!("queue: a record is skipped, since no commit has finished offset {offset} of {tp}"));
        }
    }

    /// Returns whether an output still waits for its marker.
    pub(super) fn has_undecided_outputs(&self) -> bool {
        self.outputs_with(Fate::Undecided).is_some_and(|outputs| !outputs.is_empty())
    }

    /// Checks that the jobs which markers have finished have one committed output each, and other jobs none.
    pub(super) fn judge_outputs(&self) -> Held {
        let Some(outputs) = self.outputs_with(Fate::Visible) else { return Ok(()) };
        let committed = &self.queueing.outputs.committed;
        for job in outputs.iter().chain(committed) {
            let (count, is_committed) = (outputs.iter().filter(|it| *it == job).count(), committed.contains(job));
            // A seek may come between an accept and its marker.
            if count != 1 || (!is_committed && job.0 == self.queueing.generation()) {
                return Err(format!(
                    "not exactly once: {job:?} has {count} outputs; a marker has finished it: {is_committed}"
                ));
            }
        }
        Ok(())
    }

    /// Returns a job for each of its outputs with this fate; `None` if the run has none to judge.
    fn outputs_with(&self, fate: Fate) -> Option<Vec<JobId>> {
        let mut partitions = self.groups[..self.plan.groups].iter().map(|it| it.tp).chain([Kind::Plain.first()]);
        if !self.queue_plan().accepts_in_transactions || partitions.any(|tp| self.transcripts.of(tp).has_gap) {
            return None;
        }
        let batches = self.transcripts.of(Kind::Plain.first()).batches.iter().filter(|batch| batch.fate == fate);
        Some(batches.flat_map(|batch| self.queueing.outputs.jobs_of(&batch.header)).collect())
    }
}

async fn begin(caller: &Caller, id: u64, partitions: [TopicPartition; 2]) -> Option<Transaction> {
    let init = move |fresh| Command::init_transactions(&id.to_string(), TRANSACTION_TIMEOUT, fresh);
    let Answered::Producer { producer, epoch } = ask_coordinator(caller, init).await? else { return None };
    let kind = AdditionKind::before_write(V2);
    let add = move |_| Command::add_to_transaction(&id.to_string(), (producer, epoch), &partitions, None, kind);
    matches!(ask_coordinator(caller, add).await?, Answered::Added(Ok(_))).then_some(Transaction { producer, epoch })
}

async fn write(caller: &Caller, Transaction { producer, epoch }: Transaction, jobs: Vec<JobId>) -> bool {
    let (tp, builder) = (Kind::Plain.first(), RecordBatchBuilder::new(Compression::None));
    let build = move |world: &mut World| {
        let batch = world.new_result(builder.producer(producer, epoch, Sequence::new(0)).transactional());
        world.effects.add(jobs.iter().map(|job| job.1), (tp, batch.1));
        world.queueing.outputs.jobs.insert(producer, jobs);
        batch
    };
    let batch = caller.with(build).await;
    caller.call(To::Leader(tp), async move |host| host.produce(tp, batch).await).await.is_ok()
}

async fn is_confirmed(caller: &Caller, producer: ProducerId) -> bool {
    for _ in 0..40 {
        caller.idle(20, 20).await;
        if let Some(answer) = caller.with(move |world| world.queueing.outputs.answers.remove(&producer)).await {
            return answer;
        }
    }
    false
}

async fn mark(caller: &Caller, producer_id: ProducerId, commit: bool, partitions: [TopicPartition; 2]) {
    let (producer_epoch, coordinator_epoch) = (ProducerEpoch::new(1), LeaderEpoch::new(0));
    let marker = Marker { producer_id, producer_epoch, number: None, commit, coordinator_epoch };
    for tp in partitions {
        let end = async move |host: Host| {
            let handle = host.process.handle(tp)?;
            reply_to(|reply| handle.marker(marker, reply)).await
        };
        caller.insist(To::Leader(tp), end).await;
    }
}
