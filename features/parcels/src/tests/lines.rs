//! The order of one connection's batches, against a naive model.

use flowstone_basics::random::Random;
use flowstone_protocol::{PartitionId, TopicPartition};

use super::TOPIC;
use crate::{Lines, Ticket};

#[test]
fn batch_leaves_exactly_when_it_and_all_earlier_ones_of_its_partition_are_released() {
    for seed in 0..200 {
        let (mut random, mut lines) = (Random::from_seed(seed), Lines::default());
        // The partition and number of each batch in the lines, and whether it waits.
        let mut model: Vec<(TopicPartition, u64, bool)> = Vec::new();
        for number in 0..200 {
            let tp = TopicPartition::new(TOPIC, PartitionId::new(random.below(3) as i32));
            match random.below(4) {
                0 => {
                    let waits = random.one_in(2);
                    let goes_on = !waits && model.iter().all(|it| it.0 != tp);
                    assert_eq!(lines.admit(tp, number, waits.then_some(Ticket::new(number))).is_some(), goes_on);
                    model.extend((!goes_on).then_some((tp, number, waits)));
                }
                1 | 2 => {
                    let at = random.index(model.len());
                    let Some((tp, number, waits)) = model.get_mut(at) else { continue };
                    lines.release(*tp, Ticket::new(*number));
                    *waits = false;
                }
                _ => {
                    let is_first = |at: &usize| model[..*at].iter().all(|it| it.0 != model[*at].0);
                    let ready: Vec<_> = (0..model.len()).filter(is_first).filter(|at| !model[*at].2).collect();
                    match lines.pop() {
                        Some(left) => {
                            _ = model.remove(ready.into_iter().find(|at| model[*at].1 == left).expect("ready"))
                        }
                        None => assert!(ready.is_empty(), "seed {seed}"),
                    }
                }
            }
            assert_eq!(lines.len(), model.len(), "seed {seed}");
        }
        model.sort();
        assert_eq!(lines.drain(), model.iter().map(|it| it.1).collect::<Vec<_>>(), "seed {seed}");
        assert!(lines.is_empty() && lines.pop().is_none());
    }
}
