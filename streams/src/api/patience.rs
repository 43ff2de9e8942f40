//! What steps without a `grace` do with a record that is out of order: it counts, and corrects their results.
//!
//! Operators already keep what a quiet partition's next record may correct: all between the firm and the provisional
//! time. So it is enough to hold the firm time back, and to judge records by that. Results come as early as before.

use super::Stream;
use crate::engine::{Moment, Scope};
use crate::key::Key;
use crate::plan::StepId;
use crate::topic::Value;

/// How much longer than its default grace a step takes records, in milliseconds. It equals the default of `jump_max`, so
/// that no single record with a wrong time makes others late.
pub(super) const PATIENCE: i64 = 3_600_000;

/// Returns the current record's moment for a step with this `patience`.
#[inline]
pub(super) fn eased(scope: &Scope, patience: i64) -> Moment {
    let moment @ Moment { time, seen, .. } = scope.moment;
    Moment { seen: seen.min(time.max(seen - patience)), ..moment }
}

impl<K: Key, V: Value> Stream<K, V> {
    /// Returns the same records for a step that still takes them `patience` after they would be late. It does not if
    /// `is_late_read` says that the program handles late records itself.
    pub(super) fn with_patience(
        &self,
        step: StepId,
        patience: i64,
        is_late_read: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        if patience == 0 {
            return self.clone();
        }
        let mut next = self.then(step, move |scope, key, value, out| {
            let moment = if is_late_read() { scope.moment } else { eased(scope, patience) };
            scope.at(moment, |scope| out.push(scope, key, value))
        });
        next.lineage.clocks.iter_mut().for_each(|clock| clock.firm_delay += patience);
        next
    }
}
