//! What the steps behind a source can do with a correction that another app has written.
//!
//! Such a correction may come at any time, so no store keeps what it would need to take the earlier value back. The source
//! decides, because a step in between may drop the correction of a value that it has let through.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::engine::Scope;
use crate::error::Result;
use crate::plan::StepId;

/// The steps note themselves here while the program is built.
#[derive(Default)]
pub(super) struct Followers {
    /// The first step that would count both values.
    counter: OnceLock<StepId>,
    /// The first step that writes to a topic.
    writer: OnceLock<StepId>,
    /// Whether a step would take the withdrawal of the earlier value for a new record.
    needs_firm: AtomicBool,
}

/// What becomes of the current record.
pub(super) enum Treatment {
    /// It is no correction, or its value only replaces the last one of its key.
    Plain,
    /// The steps get the withdrawal of the earlier value, and then the correction.
    PassOn,
    /// This step would give a wrong result.
    Refuse(StepId),
}

impl Followers {
    pub(super) fn add_counter(&self, step: StepId) {
        self.counter.get_or_init(|| step);
    }

    pub(super) fn add_writer(&self, step: StepId) {
        self.writer.get_or_init(|| step);
    }

    pub(super) fn need_firm(&self) {
        self.needs_firm.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn treatment(&self, scope: &Scope) -> Treatment {
        match self.counter.get().or(self.writer.get()) {
            Some(&step) if scope.reads_correction() => {
                let is_refused = self.counter.get().is_some() || self.needs_firm.load(Ordering::Relaxed);
                if is_refused { Treatment::Refuse(step) } else { Treatment::PassOn }
            }
            _ => Treatment::Plain,
        }
    }
}

/// Makes the current record, a correction, a bad record of this step.
#[cold]
pub(super) fn refuse(scope: &mut Scope, step: StepId) -> Result<()> {
    scope.step = step;
    scope.reject(
        "it is a correction of an earlier record, which this step cannot take back. Move the step into the app that \
         computes the results, or read the topic with `table`. To take first results only, put \
         `.with_info().filter(|(info, _)| !info.is_correction())` right after the source",
    )
}
