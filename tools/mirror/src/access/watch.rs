//! Repeats the passes beside a running copier, and gives it what to log and to report.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::{AccessCopier, PROBLEM_PREFIX, Pass};
use crate::file::MirrorFile;
use crate::requests::{Note, Request};
use crate::settings::{Mode, Settings};
use crate::task::gate::Gate;

/// Most problems of access in a report, which has few places for all problems.
const REPORTED_MAX: usize = 5;
/// Number of early passes that are repeated without a word, while the copier creates the mirror's first topic.
const EARLY_PASSES_MAX: usize = 10;
/// Most notes that wait to be logged. The next pass waits while there are more.
const NOTES_MAX: usize = 64;

/// The passes of a running copier. They end when this is dropped.
pub(crate) struct Watch {
    /// The failures and problems of the last pass; `None` if the file has no `access`.
    problems: Option<watch::Receiver<Vec<String>>>,
    notes: mpsc::Receiver<Note>,
    task: JoinSet<()>,
}

impl Watch {
    pub(crate) fn start(file: &MirrorFile, settings: &Settings, mode: &Mode, gate: Gate, timeout: Duration) -> Self {
        let (tell, mut notes) = mpsc::channel(NOTES_MAX);
        let mut task = JoinSet::new();
        if file.access.is_empty() || mode.is_dry() {
            return Self { problems: None, notes, task };
        }
        // The reports of a repair replace those of a copier, and must not suggest that all is in step.
        if mode.repaired().is_some() {
            let (_, problems) = watch::channel(vec!["a repair does not compare the clusters".to_owned()]);
            return Self { problems: Some(problems), notes, task };
        }
        // The command has shown the problems before it asked.
        if matches!(mode, Mode::Promote(_)) {
            notes.close();
        }
        let (report, problems) = watch::channel(vec!["the clusters have not been compared yet".to_owned()]);
        let copier = AccessCopier { gate: Some(gate), ..AccessCopier::new(file, timeout) };
        task.spawn(repeat(copier, settings.clone(), report, tell));
        Self { problems: Some(problems), notes, task }
    }

    /// Waits for the next message for the operator. Cancel-safe.
    pub(crate) async fn note(&mut self) -> Note {
        if let Some(note) = self.notes.recv().await {
            return note;
        }
        // The last problems would otherwise be reported for ever as the present ones.
        if let Some(Err(error)) = self.task.join_next().await
            && let Ok(panic) = error.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
        std::future::pending().await
    }

    /// Returns whether the last pass has found nothing wrong; `None` if the file has no `access`.
    pub(crate) fn is_in_step(&self) -> Option<bool> {
        self.problems.as_ref().map(|problems| problems.borrow().is_empty())
    }

    /// Puts the problems of access first in a report. Returns other requests as they are.
    pub(crate) fn with_problems(&self, mut request: Request) -> Request {
        if let (Request::Report(report), Some(problems)) = (&mut request, &self.problems) {
            let problems = problems.borrow();
            let more = problems.len().saturating_sub(REPORTED_MAX);
            let more = (more > 0).then(|| format!("{more} more problem(s) are in the copier's log"));
            let texts = problems.iter().take(REPORTED_MAX).chain(&more).map(|text| format!("{PROBLEM_PREFIX}{text}"));
            report.problems = texts.chain(std::mem::take(&mut report.problems)).collect();
        }
        request
    }
}

async fn repeat(
    mut copier: AccessCopier,
    settings: Settings,
    report: watch::Sender<Vec<String>>,
    tell: mpsc::Sender<Note>,
) {
    let mut told = BTreeSet::new();
    let mut early_passes = 0;
    loop {
        let Pass { changes, failures, problems, mut notes, has_ended, is_early, .. } = copier.pass(false).await;
        if is_early && early_passes < EARLY_PASSES_MAX {
            early_passes += 1;
            tokio::time::sleep(settings.round_interval / 5).await;
            continue;
        }
        let problems = [failures, problems].concat();
        notes.extend(problems.is_empty().then(|| "the copies are in step with the source".to_owned()));
        let text = |text: &String| format!("{PROBLEM_PREFIX}{text}");
        let mut news = Vec::from_iter(changes.iter().map(text).map(Note::Progress));
        news.extend(problems.iter().filter(|problem| !told.contains(*problem)).map(text).map(Note::Problem));
        news.extend(notes.iter().filter(|note| !told.contains(*note)).map(text).map(Note::Progress));
        told = problems.iter().cloned().chain(notes).collect();
        report.send_replace(problems);
        for note in news {
            drop(tell.send(note).await);
        }
        if has_ended {
            return;
        }
        tokio::time::sleep(settings.follow_interval).await;
    }
}
