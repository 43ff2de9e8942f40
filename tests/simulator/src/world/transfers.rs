//! Carries a replica's requests for checkpoints and log ranges over the simulated network, and their answers.

use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode};
use flowstone_replication::{PullAnswer, PullRequest, PullWhat, Reply};

use super::queue::Event;
use crate::World;
use crate::broker::outbox::Out;
use crate::names::broker_id;
use crate::network::Node;

/// Timeout of a replica's request for a checkpoint or a log range from another replica.
const PULL_TIMEOUT: Duration = Duration::from_secs(2);

/// A replica's pending request for a range of another replica's log.
pub(crate) struct Asked {
    pub(super) broker: usize,
    life: u64,
    reply: Reply<Result<PullAnswer, Error>>,
}

impl World {
    pub(super) fn pull(
        &mut self,
        broker: usize,
        from: usize,
        request: PullRequest,
        reply: Reply<Result<PullAnswer, Error>>,
    ) {
        self.counts.pulls += u64::from(!request.what.is_comparison());
        if request.what == PullWhat::Checkpoint {
            self.counts.snapshots += 1;
        }
        self.numbers += 1;
        let question = self.numbers;
        self.note("pull", &[broker as u64, from as u64], || {
            format!("broker {} from {}: {request:?}", broker_id(broker), broker_id(from))
        });
        self.asked.insert(question, Asked { broker, life: self.brokers[broker].life, reply });
        if let Some(at) = self.network.deliveries(Node::Broker(broker), Node::Broker(from), self.now).once() {
            self.schedule_at(at, Event::PullAsked { from, question, request });
        }
        let answer = Err(Error::new(ErrorCode::TimedOut, "no answer to a pull; try again"));
        self.schedule(PULL_TIMEOUT, Event::PullAnswered { question, answer });
    }

    pub(super) fn pull_asked(&mut self, from: usize, question: u64, request: PullRequest) {
        if self.is_held(from, || Event::PullAsked { from, question, request }) {
            return;
        }
        let Some(running) = &self.brokers[from].running else {
            let answer = Err(Error::new(ErrorCode::StorageFailed, "nobody there; try another"));
            return self.schedule(Duration::from_millis(1), Event::PullAnswered { question, answer });
        };
        let reply = running.outbox.reply(move |answer| Out::Pulled { question, answer });
        running.shards.shards().serve_pull(request, reply);
        self.after(from);
    }

    pub(super) fn pull_answered(&mut self, question: u64, answer: Result<PullAnswer, Error>) {
        let Some(asked) = self.asked.remove(&question) else { return };
        let Asked { broker, life, reply } = asked;
        if self.brokers[broker].life != life {
            return;
        }
        if self.brokers[broker].is_paused {
            self.asked.insert(question, Asked { broker, life, reply });
            self.held[broker].push(Event::PullAnswered { question, answer });
            return;
        }
        let ok = u64::from(answer.is_ok());
        self.note("pulled", &[broker as u64, ok], || match &answer {
            Ok(PullAnswer::Checkpoint { first_index, .. }) => format!("a checkpoint, files from {first_index}"),
            Ok(PullAnswer::Batches { next, bytes, .. }) => format!("{} bytes, next {next}", bytes.len()),
            Ok(PullAnswer::Offsets { next, bytes, .. }) => format!("{} bytes, next offset {next}", bytes.len()),
            Ok(PullAnswer::Fingerprints { bytes, .. }) => format!("{} bytes of fingerprints", bytes.len()),
            Err(error) => error.to_string(),
        });
        reply.send(answer);
        self.after(broker);
    }

    /// Occasionally flips a bit in log data that one replica has fetched from another. This simulates corruption that
    /// network checksums miss.
    pub(super) fn perhaps_damaged(&mut self, answer: Result<PullAnswer, Error>) -> Result<PullAnswer, Error> {
        match answer {
            Ok(PullAnswer::Batches { bytes, next, commit }) if !self.is_healing && self.random.one_in(40) => {
                self.counts.pulls_damaged += 1;
                let mut damaged = bytes.to_vec();
                if !damaged.is_empty() {
                    let at = self.random.index(damaged.len());
                    damaged[at] ^= 1 << self.random.below(8);
                }
                Ok(PullAnswer::Batches { bytes: damaged.into(), next, commit })
            }
            answer => answer,
        }
    }
}
