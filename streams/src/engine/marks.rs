//! Carries time through a shuffle: what a task tells each of its partitions, and what one of them has been told.

use std::collections::BTreeMap;

use super::injected_bugs::{Bug, is_injected};
use super::shuffle::Mark;
use super::{Destination, InputRecord, Scope, Timeline, Times};
use crate::layout::Layout;
use crate::plan::{Clock, InputId, TimeSource};
use crate::timestamp::NO_TIME;

/// Time between two marks in a shuffle, in milliseconds, by the clock or by the records. A mark goes to every partition.
const MARK_EVERY: i64 = 1000;

/// A shuffle that needs the time of one of the task's inputs.
struct Marked {
    shuffle: InputId,
    input: InputId,
    /// The ways from the input to the shuffle.
    clocks: Vec<Clock>,
    is_awaited: bool,
    /// The times at which no operator had work left. All results up to them have been passed on.
    settled: Times,
    sent: Times,
}

/// The marks that one task sends.
pub(super) struct Marks {
    marked: Vec<Marked>,
    next_at: i64,
}

impl Marks {
    pub(super) fn new(layout: &Layout, inputs: &[InputId]) -> Self {
        let mut marked = Vec::new();
        for (shuffle, plan) in layout.plan.inputs.iter().enumerate().filter(|(_, input)| input.is_timed) {
            let TimeSource::Writers(clocks) = &plan.time else { continue };
            for &input in inputs {
                let clocks: Vec<_> = clocks.iter().filter(|clock| clock.input == input).cloned().collect();
                if !clocks.is_empty() {
                    let (is_awaited, settled, sent) = (plan.is_awaited, Times::NONE, Times::NONE);
                    marked.push(Marked { shuffle, input, clocks, is_awaited, settled, sent });
                }
            }
        }
        Self { marked, next_at: i64::MIN }
    }

    /// Notes the times, at a moment when no operator has work.
    pub(super) fn settle(&mut self, timeline: &Timeline) {
        for marked in &mut self.marked {
            let times = timeline.of(&marked.clocks);
            let firm = times.firm.max(marked.settled.firm);
            let caught_up = if marked.is_awaited { times.caught_up.max(marked.settled.caught_up) } else { NO_TIME };
            marked.settled = Times { firm, provisional: times.provisional.max(firm), caught_up };
        }
    }

    pub(super) fn is_due(&self, now: i64) -> bool {
        self.marked.iter().any(|Marked { settled, sent, .. }| {
            settled.firm >= sent.firm + MARK_EVERY || now >= self.next_at && settled != sent
        })
    }

    /// Returns the only shuffle that gets marks, and the firm time for it. No lookup may wait for that shuffle.
    pub(super) fn only(&self) -> Option<(InputId, i64)> {
        let [Marked { shuffle, is_awaited: false, settled, .. }] = &self.marked[..] else { return None };
        Some((*shuffle, settled.firm))
    }

    pub(super) fn hurry(&mut self) {
        self.next_at = i64::MIN;
    }

    /// Sends the settled times into the shuffles, if that is due.
    pub(super) fn send(&mut self, scope: &mut Scope) {
        if !self.is_due(scope.now) {
            return;
        }
        let layout = scope.layout.clone();
        for marked in self.marked.iter_mut().filter(|marked| marked.settled != marked.sent) {
            let (partition, partitions) = (scope.number as usize, layout.partitions[marked.input] as usize);
            let input = layout.plan.inputs[marked.input].topic.clone();
            let mark = Mark { input, partition, partitions, times: marked.settled }.encode();
            for partition in 0..layout.partitions[marked.shuffle] {
                let to = Destination::Shuffle { topic: marked.shuffle, partition };
                scope.outbox.push(to, &[], Some(&mark), Vec::new());
            }
            marked.sent = marked.settled;
        }
        self.next_at = scope.now + MARK_EVERY;
    }
}

/// The times of each partition of each input that writes to a shuffle. It is empty for a source.
#[derive(Default)]
pub(super) struct Writers(BTreeMap<String, Vec<Times>>);

impl Writers {
    pub(super) fn new(layout: &Layout, input: InputId, record: Option<&InputRecord>) -> Self {
        let input = &layout.plan.inputs[input];
        let (TimeSource::Writers(clocks), true) = (&input.time, input.is_timed) else { return Self::default() };
        let times = clocks.iter().map(|clock| {
            let topic = &layout.plan.inputs[clock.input].topic;
            let firm = record.and_then(|record| record.writers.get(topic)).into_iter().flatten();
            let ahead = record.and_then(|record| record.writers_ahead.get(topic));
            let times = firm.enumerate().map(|(partition, &firm)| {
                let (provisional, caught_up) = *ahead.and_then(|it| it.get(partition)).unwrap_or(&(firm, NO_TIME));
                Times { firm, provisional, caught_up }
            });
            let mut times: Vec<_> = times.collect();
            times.resize(layout.partitions[clock.input] as usize, Times::NONE);
            (topic.clone(), times)
        });
        Self(times.collect())
    }

    /// Records the times that one writing partition has reached.
    pub(super) fn take(&mut self, mark: &Mark) {
        if let Some(times) = self.0.get_mut(&mark.input) {
            // Partitions may have been added to the writer's input topic, which this task has not noticed yet.
            times.resize(times.len().max(mark.partitions), Times::NONE);
            let known = &mut times[mark.partition];
            known.firm = known.firm.max(mark.times.firm);
            known.provisional = known.firm.max(mark.times.provisional);
            known.caught_up = known.caught_up.max(mark.times.caught_up);
        }
    }

    /// Moves the shuffle's times to the earliest of all writing partitions.
    pub(super) fn apply(&self, shuffle: &mut Times) {
        let ignored = usize::from(is_injected(Bug::TimeIgnoresPartition));
        if let Some(earliest) = self.0.values().flatten().copied().skip(ignored).reduce(Times::min) {
            let firm = shuffle.firm.max(earliest.firm);
            *shuffle = Times { firm, provisional: earliest.provisional.max(firm), ..earliest };
        }
    }

    pub(super) fn write_to(&self, record: &mut InputRecord) {
        for (topic, times) in &self.0 {
            record.writers.insert(topic.clone(), times.iter().map(|it| it.firm).collect());
            if times.iter().any(|it| it.provisional > it.firm || it.caught_up > NO_TIME) {
                let ahead = times.iter().map(|it| (it.provisional, it.caught_up));
                record.writers_ahead.insert(topic.clone(), ahead.collect());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_due_after_a_second_of_the_clock_or_of_the_records() {
        let is_due = |now, firm| {
            let (settled, sent) = (Times { firm, ..Times::NONE }, Times { firm: 5000, ..Times::NONE });
            let marked = Marked { shuffle: 0, input: 0, clocks: Vec::new(), is_awaited: false, settled, sent };
            Marks { marked: vec![marked], next_at: 100 }.is_due(now)
        };
        assert_eq!(
            [is_due(99, 5999), is_due(99, 6000), is_due(100, 5001), is_due(100, 5000)],
            [false, true, true, false]
        );
    }
}
