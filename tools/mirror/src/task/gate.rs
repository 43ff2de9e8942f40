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
    /// Hands the new questions to the copier, and answers those that it has decided.
    pub(super) fn serve(&mut self, copier: &mut Copier, now: Duration) {
        while let Ok(question) = self.questions.try_recv() {
            copier.ask_for_clearance(now);
            self.waiting.push((now, question));
        }
        for (at, question) in self.waiting.extract_if(.., |(at, _)| copier.clearance(*at).is_some()) {
            // The task may have been stopped.
            let _ = question.send(copier.clearance(at) == Some(true));
        }
    }
}
