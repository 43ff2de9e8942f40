//! Looks up the offsets at which the partitions of a new mirror begin, if the job has a [`Start`].

use flowstone_protocol::{Offset, TopicPartition};

use crate::context::{Context, Purpose};
use crate::problems::Until;
use crate::requests::Request;
use crate::settings::Start;
use crate::source::{self, Bound};
use crate::topics::{Topics, key};

#[derive(Debug, Default)]
pub(crate) struct Beginnings {
    /// The partitions of the running request, each with its ticket.
    asked: Vec<(TopicPartition, u64)>,
}

impl Beginnings {
    pub(crate) fn poll(&mut self, cx: &mut Context, topics: &Topics) {
        let bound = match cx.job.start {
            _ if !self.asked.is_empty() => return,
            Start::Earliest => return,
            // The mirror gets the whole of a transaction that is open.
            Start::End => Bound::Stable,
            Start::Time(time) => Bound::Time(time),
        };
        let mut partitions = Vec::new();
        for (id, topic) in topics.live() {
            for (index, partition) in topic.partitions.iter().enumerate() {
                if let Some(source) = partition.source.as_ref().filter(|_| partition.copy.needs_beginning(cx.now)) {
                    self.asked.push((key(id, index), partition.copy.ticket()));
                    partitions.push(source.clone());
                }
            }
        }
        if !partitions.is_empty() {
            cx.ask(Purpose::Beginning, Request::Offsets { partitions, bound });
        }
    }

    pub(crate) fn answered(&mut self, cx: &mut Context, topics: &mut Topics, offsets: Vec<source::Result<Offset>>) {
        for ((tp, ticket), offset) in std::mem::take(&mut self.asked).into_iter().zip(offsets) {
            let Some(partition) = topics.partition(tp).filter(|partition| partition.copy.ticket() == ticket) else {
                continue;
            };
            match offset {
                Ok(offset) => partition.copy.begin_at(offset),
                Err(error) => {
                    partition.copy.read_failed(cx.now, &cx.settings);
                    cx.is_outdated = true;
                    cx.problem(Until::Round, error.message);
                }
            }
        }
    }
}
