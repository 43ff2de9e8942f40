//! Tables whose keys expire.

use std::time::Duration;

use super::Table;
use crate::key::Key;
use crate::plan::{Effect, Rule};
use crate::timestamp::millis;
use crate::topic::Value;

/// Returns what a change does in a store of this kind; `None` if the store's rows follow from another table.
fn effect_in(kind: &str) -> Option<Effect> {
    match kind {
        "table" | "table of a stream" => Some(Effect::Replaces),
        "count" | "sum" | "minimum" | "maximum" | "reduction" | "aggregate" => Some(Effect::Merges),
        "fold" | "table of a stream that can be corrected" => Some(Effect::Folds),
        _ => None,
    }
}

impl<K: Key, V: Value> Table<K, V> {
    /// Deletes a key once it has had no change for this long. A sum or a fold then starts afresh. All steps that follow
    /// the table get the deletion, also those that were added before this call.
    ///
    /// A change counts at its partition's time, so a replay gives the same. While a partition is
    /// [quiet](crate::App::quiet_after), the clock deletes keys too. A record that belongs before such a deletion brings
    /// the value back.
    ///
    /// Call it directly on [`App::table`](crate::App::table), [`Stream::to_table`](crate::Stream::to_table), a sum or a
    /// fold. A sum then sends every record through its shuffle. A [`Processor`](crate::Processor) has timers instead.
    ///
    /// A later version of the app may add, change or remove the call. Keys from before it count as changed at that start.
    #[track_caller]
    pub fn expire_after(self, time: Duration) -> Self {
        self.want_each_change();
        let mut plan = self.lineage.plan();
        let (step, time_to_live) = (plan.step("expire_after"), millis(time));
        let operator = &mut plan.operators[self.stores[0].0];
        let effect = operator.store.as_ref().and_then(|store| effect_in(&store.kind)).filter(|_| !self.is_view);
        operator.clocks.clone_from(&self.lineage.clocks);
        operator.waits_for_time = true;
        let of_store = operator.step;
        let mistake = match effect {
            None => Some("needs the table of a topic or a stream, a sum or a fold; call it there, before other steps"),
            Some(_) if time_to_live == 0 => Some("needs a time of at least 1 ms"),
            Some(effect) => {
                plan.expiries.insert(of_store, Rule { time_to_live, effect }).map(|_| "is called twice for one table")
            }
        };
        let mistake = mistake.map(|mistake| format!("{} {mistake}", plan.steps[step]));
        plan.mistakes.extend(mistake);
        drop(plan);
        self
    }
}
