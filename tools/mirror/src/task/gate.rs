//! Lets the tasks beside the state machine ask it whether they may write what they have read at the source.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use crate::copier::Copier;

/// Why a task has written nothing.
pub(crate) const NOT_CLEARED: &str = "nothing is copied while the source may have another history than the standby";

/// The side of a task.
#[derive(Clone, Debug)]
pub(crate) struct Gate(mpsc::UnboundedSender<oneshot::Sender<bool>>);

/// The side of the copier. Each task has at most one question.
#[derive(Debug)]
pub(super) struct Gatekeeper {
    questions: mpsc::UnboundedReceiver<oneshot::Sender<bool>>,
    /// Each with the moment at which it was taken.
    waiting: Vec<(Duration, oneshot::Sender<bool>)>,
}

pub(super) fn gate() -> (Gate, Gatekeeper) {
    let (sender, questions) = mpsc::unbounded_channel();
    (Gate(sender), Gatekeeper { questions, waiting: Vec::new() })
}

impl Gate {
    /// Returns whether all that the caller has read at the source so far may be written at the destination.
    pub(crate) async fn is_open(&self) -> bool {
        let (question, answer) = oneshot::channel();
        self.0.send(question).is_ok() && answer.await.unwrap_or(false)
    }
}

impl Gatekeeper {
    /// Waits for a question, which goes to [`Self::take`]. Cancel-safe.
    pub(super) async fn next_question(&mut self) -> Option<oneshot::Sender<bool>> {
        self.questions.recv().await
    }

    /// Hands a question to the copier.
    pub(super) fn take(&mut self, question: oneshot::Sender<bool>, copier: &mut Copier, now: Duration) {
        copier.ask_for_clearance(now);
        self.waiting.push((now, question));
    }

    /// Answers the questions that the copier has decided.
    pub(super) fn answer(&mut self, copier: &Copier) {
        for (at, question) in self.waiting.extract_if(.., |(at, _)| copier.clearance(*at).is_some()) {
            // The task may have been stopped.
            let _ = question.send(copier.clearance(at) == Some(true));
        }
    }
}
