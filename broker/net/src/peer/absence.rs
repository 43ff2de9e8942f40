//! [`Absence`]: notices that this process was paused, or has resumed from a snapshot of its machine's memory.
//!
//! Either shows as a gap on the wall clock, in which a copy of this broker may have acknowledged records. The brokers
//! that ran meanwhile know that from its generation. One that was missing before the gap does not, and could form a
//! majority with this process. So the data directory is in doubt after such a gap, as after a long stop.

use std::time::SystemTime;

use flowstone_protocol::BrokerId;
use flowstone_replication::Doubt;
use flowstone_storage::data_dir::ABSENCE_MAX;
use parking_lot::Mutex;

/// The last time at which this process was seen to run.
#[derive(Debug, Default)]
pub struct Absence(Mutex<Seen>);

#[derive(Debug, Default)]
struct Seen {
    at: Option<SystemTime>,
    /// The brokers that a doubt would not wait for. `None` if no broker was missing.
    excused: Option<Vec<BrokerId>>,
    has_gap: bool,
}

impl Absence {
    /// Puts the directory in `doubt` if a gap ends `now`. Called before a stream of another broker is accepted.
    pub(super) fn check(&self, now: SystemTime, doubt: &Doubt) {
        let mut seen = self.0.lock();
        let gap = seen.at.replace(now).map(|at| now.duration_since(at).unwrap_or_else(|back| back.duration()));
        let Some(gap) = gap.filter(|gap| *gap > ABSENCE_MAX) else { return };
        seen.has_gap = true;
        if let Some(excused) = seen.excused.take() {
            tracing::warn!(
                ?gap,
                "this broker was paused, or its clock has leapt, while another one was missing: it compares its logs \
                 with those of the others before it goes on"
            );
            doubt.begin_again(excused);
        }
    }

    /// Records that the process runs `now`, and whom a doubt would excuse, if any broker is missing. Returns whether
    /// there was a gap since the last call.
    pub fn note_running(&self, now: SystemTime, excused: Option<Vec<BrokerId>>, doubt: &Doubt) -> bool {
        self.check(now, doubt);
        let mut seen = self.0.lock();
        seen.excused = excused;
        std::mem::take(&mut seen.has_gap)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn gap_puts_the_directory_in_doubt_only_if_a_broker_was_missing_before() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let (absence, doubt, missing) = (Absence::default(), Doubt::default(), || Some(vec![BrokerId::new(2)]));
        assert!(!absence.note_running(at(100), None, &doubt));
        assert!(absence.note_running(at(200), missing(), &doubt));
        assert!(!absence.note_running(at(200) + ABSENCE_MAX, missing(), &doubt));
        assert!(!doubt.exists());
        absence.check(at(300), &doubt);
        assert!(doubt.exists() && absence.note_running(at(301), None, &doubt));
    }
}
