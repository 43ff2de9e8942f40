//! Decides what follows an attempt that has not succeeded: whether the job is given up, and in what company it comes next.
//!
//! An attempt is *interrupted* if it ends without the worker's verdict on that job. Any job of the worker may be the cause,
//! or none. So each interruption makes the company smaller, and only one that the job has had alone can be its last:
//!
//! ```text
//!   None ──▶ Noted ──▶ Few ──▶ Alone ──▶ Isolated
//!     └── few attempts ──┘        only if long jobs ran beside its last attempt
//! ```

use flowstone_deliveries::{Caution, OpenRecord};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::rules::Rules;

/// Number of attempts that a job needs for all steps: one as usual, one among few, and two alone.
const ALL_STEPS: u32 = 4;

/// How an attempt has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The worker has released the job.
    Released,
    /// A Kafka client has released the job. Such programs often release a whole batch for one bad record.
    ReleasedByKafka,
    /// The lock has expired, or the worker or its transaction has ended.
    Interrupted,
}

/// The jobs that a record's worker may have beside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Company {
    Any,
    /// As [`Caution::Few`].
    Few,
    /// As [`Caution::Alone`].
    Alone,
    /// As [`Caution::Isolated`].
    Isolated,
}

impl Company {
    /// Returns the company of the record's present attempt if it is held, and otherwise that of its next one.
    pub(crate) fn of(record: &OpenRecord, rules: &Rules) -> Self {
        let earlier = record.deliveries.saturating_sub(record.phase.is_held().into());
        match record.caution {
            // The record was its worker's only job, so its last two attempts come alone.
            // STORED(0.3.0): It stored no caution, so this rule also covers all records that it interrupted.
            Caution::None if record.has_expired && earlier.saturating_add(2) >= rules.deliveries_max => Self::Alone,
            Caution::None | Caution::Noted => Self::Any,
            Caution::Few(_) => Self::Few,
            Caution::Alone => Self::Alone,
            Caution::Isolated => Self::Isolated,
        }
    }

    pub(crate) fn is_alone(self) -> bool {
        matches!(self, Self::Alone | Self::Isolated)
    }
}

/// Returns the caution for the next attempt of a held record; `None` if it is given up. `crowd` is the largest number
/// of jobs that its worker has had from this broker meanwhile.
pub(crate) fn next_attempt(record: &OpenRecord, failure: Failure, crowd: u32, rules: &Rules) -> Option<Caution> {
    let attempts_left = rules.deliveries_max.saturating_sub(record.deliveries);
    // Without a doubt about the cause, the failure is the job's own.
    let own_failure = (attempts_left > 0).then_some(record.caution);
    let was_only_job = crowd == 1 && !rules.has_other_leaders && record.caution == Caution::None;
    if was_only_job || (attempts_left == 0 && is_injected(Bug::GiveUpInCompany)) {
        return own_failure;
    }
    let was_last_beside_long_jobs = attempts_left == 0 && crowd > 1;
    match (failure, Company::of(record, rules)) {
        (Failure::Released, _) | (_, Company::Isolated) => own_failure,
        (Failure::Interrupted, Company::Alone) if was_last_beside_long_jobs => Some(Caution::Isolated),
        (_, Company::Alone) => own_failure,
        (Failure::ReleasedByKafka, _) => after_batch_release(record, crowd, attempts_left, rules).or(own_failure),
        (Failure::Interrupted, _) => Some(after_interruption(record.caution, crowd, attempts_left)),
    }
}

/// Returns the caution that shrinks the batch of a record which a Kafka client has released; `None` if the batch stays.
fn after_batch_release(record: &OpenRecord, crowd: u32, attempts_left: u32, rules: &Rules) -> Option<Caution> {
    // As in Kafka, releases shrink a batch only from the third delivery on.
    let may_shrink = rules.deliveries_max > 2 && record.deliveries >= 2;
    match attempts_left {
        2 if may_shrink => Some(few(crowd.isqrt())),
        0 | 1 if may_shrink => Some(Caution::Alone),
        _ => None,
    }
}

/// Returns the step after `caution` in the diagram of this module.
fn after_interruption(caution: Caution, crowd: u32, attempts_left: u32) -> Caution {
    match caution {
        Caution::None if crowd == 1 => Caution::None,
        Caution::None if attempts_left >= ALL_STEPS => Caution::Noted,
        // Most likely the worker was just killed. Its successor should be through these jobs in four rounds.
        Caution::None => few(crowd.div_ceil(4).max(crowd.isqrt())),
        // This size needs the fewest rounds for the small groups and for the lone attempts of one of them.
        Caution::Noted if crowd > 1 => few(crowd.isqrt()),
        _ => Caution::Alone,
    }
}

fn few(count: u32) -> Caution {
    Caution::Few(u8::try_from(count.max(1)).unwrap_or(u8::MAX))
}
