//! Shows which clients of a space were refused or slowed down.

use crate::output::{self, Row};
use crate::values::moment;
use crate::values::principal::bare;
use flowstone_client::spaces::{Refusal, Slowdown, SpaceActivity};

/// Number of refusals, and of slowdowns, that are shown without `-o wide`.
const NARROW_ROWS: usize = 10;

impl Row for Refusal {
    const HEADINGS: &'static [&'static str] = &["REFUSED", "FROM", "TIMES", "LAST", "WANTED-TO", "WHY"];
    const NARROW: usize = 6;

    fn cells(&self) -> Vec<String> {
        let (count, last) = (self.count.to_string(), moment::rfc3339(self.last_ms));
        vec![self.name(), self.host.clone(), count, last, self.action.clone(), self.reason.clone()]
    }

    fn name(&self) -> String {
        bare(&self.principal).to_owned()
    }
}

impl Row for Slowdown {
    const HEADINGS: &'static [&'static str] = &["SLOWED", "PAUSED", "LAST", "WHY"];
    const NARROW: usize = 4;

    fn cells(&self) -> Vec<String> {
        let paused = moment::span(i64::try_from(self.paused_ms).unwrap_or(i64::MAX));
        vec![self.name(), paused, moment::rfc3339(self.last_ms), self.limit.clone()]
    }

    fn name(&self) -> String {
        bare(&self.principal).to_owned()
    }
}

/// Returns a table for each kind of event that has happened, each after an empty line.
pub(super) fn tables(activity: &SpaceActivity, wide: bool) -> String {
    newest(&activity.slowdowns, wide) + &newest(&activity.refusals, wide)
}

fn newest<T: Row>(rows: &[T], wide: bool) -> String {
    let (shown, older) = rows.split_at(if wide { rows.len() } else { rows.len().min(NARROW_ROWS) });
    match (shown.is_empty(), older.len()) {
        (true, _) => String::new(),
        (false, 0) => format!("\n{}", output::table_of(shown, wide)),
        (false, more) => format!("\n{}and {more} older ones, which `-o wide` shows\n", output::table_of(shown, wide)),
    }
}
