//! The reasons why parts of a queue deliver nothing. They are also reported as the client's waits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::error::Error;
use crate::waiting::{WaitFor, Waiting, Waits};

/// Time after which a broker's report counts as over. A broker repeats a report each second while it is true.
const REPORT_LASTS: Duration = Duration::from_secs(4);

/// What a trouble is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// The stream to a broker has failed.
    Stream(i32),
    /// The client's metadata has no leader for this topic and partition.
    Leaderless(Arc<str>, i32),
    /// A leader has reported this topic and partition.
    Reported(Arc<str>, i32),
}

#[derive(Debug)]
pub(super) struct Troubles {
    waits: Arc<Waits>,
    /// At most two for each partition, and one for each broker.
    all: BTreeMap<Subject, Trouble>,
}

#[derive(Debug)]
struct Trouble {
    error: Error,
    ends_at: Option<Duration>,
    waiting: Waiting,
}

impl Troubles {
    pub(super) fn new(waits: Arc<Waits>) -> Self {
        Self { waits, all: BTreeMap::new() }
    }

    pub(super) fn note(&mut self, subject: Subject, what: WaitFor, error: Error, now: Duration) {
        let ends_at = matches!(subject, Subject::Reported(..)).then_some(now + REPORT_LASTS);
        let mut waiting = self.all.remove(&subject).map_or_else(|| self.waits.later(), |before| before.waiting);
        waiting.failed(what, &error);
        self.all.insert(subject, Trouble { error, ends_at, waiting });
    }

    pub(super) fn end(&mut self, subject: &Subject) {
        self.all.remove(subject);
    }

    pub(super) fn retain(&mut self, lasts: impl Fn(&Subject) -> bool) {
        self.all.retain(|subject, _| lasts(subject));
    }

    /// Forgets old reports. Returns when the next one ends.
    pub(super) fn pass_time(&mut self, now: Duration) -> Option<Duration> {
        self.all.retain(|_, trouble| trouble.ends_at.is_none_or(|at| at > now));
        self.all.values().filter_map(|trouble| trouble.ends_at).min()
    }

    pub(super) fn errors(&self) -> Vec<Error> {
        self.all.values().map(|trouble| trouble.error.clone()).collect()
    }
}
