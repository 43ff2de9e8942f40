//! Finds the anomalies in the history of a queue.

use super::{Answer, Delivery, History, Kind, Place, Record, Settlement, Step, Verdict};
use crate::ids::ValueId;

impl History {
    /// Checks all that was noted so far.
    pub fn judge(&self) -> Verdict {
        let mut verdict = self.found.clone();
        let mut unexplained = 0;
        for (value, record) in (0..).map(ValueId::new).zip(&self.records) {
            let is_dead = record.dead_after.is_some();
            verdict.acknowledged += u64::from(record.is_acknowledged);
            verdict.deliveries += record.deliveries.len() as u64;
            verdict.accepted += u64::from(!is_dead && record.may_be_accepted());
            verdict.dead_letters += u64::from(is_dead);
            verdict.dead_poison += u64::from(is_dead && record.is_poison);
            self.check_deliveries(record, &mut verdict);
            self.check_outputs(record, &mut verdict);
            unexplained += u64::from(!self.explain_end(value, record, &mut verdict));
        }
        if self.rules.is_ordered {
            self.check_order(&mut verdict);
        }
        verdict.outputs = self.has_all_outputs.then(|| self.records.iter().map(|it| u64::from(it.outputs)).sum());
        verdict.crashes = self.crashes.iter().flatten().count() as u64;
        verdict.anomalies.sort_by_key(|anomaly| anomaly.kind);
        if verdict.acknowledged == 0 {
            verdict.doubts.push("no record was acknowledged".to_owned());
        }
        if !self.is_drained {
            verdict
                .doubts
                .push("the queue was not seen to finish its records, so lost ones cannot be found".to_owned());
        }
        if unexplained > 0 {
            let doubt =
                format!("{unexplained} good record(s) used up their deliveries for a reason that no worker saw");
            verdict.doubts.push(doubt);
        }
        verdict
    }

    fn check_deliveries(&self, record: &Record, verdict: &mut Verdict) {
        let max = self.rules.deliveries_max;
        // A last attempt that was interrupted may be repeated: beside another job, or after a change of leader.
        let is_counted = |it: &&Delivery| it.count < max || matches!(it.answer, Some((Answer::Confirmed, _)));
        let counted = record.deliveries.iter().rev().skip(1).filter(is_counted).count() + 1;
        let count = record.deliveries.iter().map(|it| it.count).fold(counted as u32, u32::max);
        if count > max {
            verdict.add(Kind::TooManyDeliveries, record.place, format!("it came {count} times; the limit is {max}"));
        }
        let finished_at = record.deliveries.iter().filter_map(Delivery::finished_at).min();
        if let Some(again) = finished_at.and_then(|at| self.delivered_after(record, at)) {
            let detail = format!("it came again, as delivery {}, after its end was confirmed", again.count);
            verdict.add(Kind::Repeated, record.place, detail);
        }
    }

    fn check_outputs(&self, record: &Record, verdict: &mut Verdict) {
        let is_accepted = record.dead_after.is_none() && record.may_be_accepted();
        let (kind, detail) = match record.outputs {
            0 if is_accepted && record.is_acknowledged && self.is_drained && self.has_all_outputs => {
                (Kind::MissingOutput, "it is finished, and has neither an output nor a dead letter".to_owned())
            }
            1 if !is_accepted => (Kind::SurplusOutput, "it has an output, although it was not accepted".to_owned()),
            0 | 1 => return,
            outputs => (Kind::SurplusOutput, format!("it has {outputs} outputs")),
        };
        verdict.add(kind, record.place, detail);
    }

    /// Checks how a record has ended. Returns false for a good record whose dead letter is neither right nor wrong:
    /// faults of the cluster can use up its deliveries.
    fn explain_end(&self, value: ValueId, record: &Record, verdict: &mut Verdict) -> bool {
        let max = self.rules.deliveries_max;
        let (kind, detail) = match record.dead_after {
            None if self.is_drained && record.is_acknowledged && !record.may_be_accepted() => {
                let seen = record.deliveries.len();
                (Kind::Lost, format!("it is neither accepted nor a dead letter; workers got it {seen} time(s)"))
            }
            None => return true,
            Some(_) if record.deliveries.iter().any(|it| it.is(Settlement::Reject)) => return true,
            Some(count) if count < max => {
                (Kind::EarlyDeadLetter, format!("it is a dead letter after {count} of {max} deliveries"))
            }
            Some(_) if record.is_poison => return true,
            Some(_) => {
                let is_released =
                    |count| record.deliveries.iter().any(|it| it.count == count && it.is(Settlement::Release));
                let last = record.deliveries.iter().find(|it| it.count == max && it.answer.is_none());
                match last.and_then(|last| self.crashes[last.worker.0]) {
                    // A record comes alone only after one of its locks has expired.
                    Some(cause) if cause != value && !(1..max).all(is_released) => (
                        Kind::TakenAlong,
                        format!("its last delivery shared a worker with value {cause}, which crashed it"),
                    ),
                    Some(_) => return true,
                    None => return is_released(max),
                }
            }
        };
        verdict.add(kind, record.place, detail);
        true
    }

    /// Checks that each record was finished before a later one with its key was delivered.
    fn check_order(&self, verdict: &mut Verdict) {
        let mut stored: Vec<(u32, Place, &Record)> =
            self.records.iter().filter_map(|record| Some((record.key, record.place?, record))).collect();
        stored.sort_by_key(|(key, place, _)| (*key, *place));
        for of_key in stored.chunk_by(|a, b| (a.0, a.1.partition) == (b.0, b.1.partition)) {
            // The first delivery of any later record, with that record's offset.
            let mut successor: Option<(Step, i64)> = None;
            for (_, place, record) in of_key.iter().rev() {
                if let Some((at, offset)) = successor {
                    let may_be_finished =
                        record.deliveries.iter().any(|it| it.may_finish_before(at)) || self.may_be_exhausted(record);
                    if !may_be_finished || self.delivered_after(record, at).is_some() {
                        let detail =
                            format!("it was not finished when offset {offset}, which has its key, was delivered");
                        verdict.add(Kind::OutOfOrder, Some(*place), detail);
                    }
                }
                let own = record.deliveries.first().map(|first| (first.at, place.offset));
                successor = successor.into_iter().chain(own).min();
            }
        }
    }

    /// Returns a delivery which shows that the record was still open after the step `at`.
    ///
    /// An arrival after `at` is no proof, because it may have been slow:
    /// 1. The queue locks the record, and the delivery is held up.
    /// 2. The lock expires. A later delivery finishes the record, or the record has no delivery left.
    /// 3. The first delivery arrives.
    fn delivered_after<'a>(&self, record: &'a Record, at: Step) -> Option<&'a Delivery> {
        record.deliveries.iter().filter(|late| late.at > at).find(|late| {
            let is_counted_twice = record.deliveries.iter().any(|it| it.count == late.count && it.at < late.at);
            let is_overtaken = record.deliveries.iter().any(|it| it.count > late.count && it.may_finish_before(at));
            is_counted_twice || !(is_overtaken || self.may_be_exhausted(record))
        })
    }

    /// Returns whether the record may have become a dead letter by its number of deliveries. No worker sees when.
    fn may_be_exhausted(&self, record: &Record) -> bool {
        match record.dead_after {
            Some(count) => count >= self.rules.deliveries_max,
            None => {
                let last = record.deliveries.iter().max_by_key(|it| it.count);
                !self.is_drained && last.and_then(Delivery::finished_at).is_none()
            }
        }
    }
}

impl Record {
    fn may_be_accepted(&self) -> bool {
        self.deliveries.iter().any(|it| it.is(Settlement::Accept) && !it.is_refused())
    }
}

impl Delivery {
    fn is(&self, settlement: Settlement) -> bool {
        self.settlement.is_some_and(|(own, _)| own == settlement)
    }

    fn is_refused(&self) -> bool {
        matches!(self.answer, Some((Answer::Refused, _)))
    }

    /// Returns the step at which an accept or a reject was confirmed.
    fn finished_at(&self) -> Option<Step> {
        let (answer, at) = self.answer?;
        (answer == Answer::Confirmed && !self.is(Settlement::Release)).then_some(at)
    }

    /// Returns whether an accept or a reject was sent before the step `at`, and was not refused.
    fn may_finish_before(&self, at: Step) -> bool {
        !self.is_refused() && self.settlement.is_some_and(|(own, sent)| own != Settlement::Release && sent < at)
    }
}
