//! Applies the cluster's settings of the shared limits on this broker, and knows the parts that enforce some of them.

use std::sync::Arc;

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::limits::{Detail, Limit, LimitOverrides, LimitUse};
use flowstone_coordination::metadata::table::MetadataTable;
use futures::future::BoxFuture;
use parking_lot::Mutex;

/// A part of the broker above this crate that enforces shared limits. It must not hold the node.
pub trait Limited: Send + Sync {
    /// Takes over the cluster's values. It is called at the start, and after each change.
    fn apply(&self, overrides: &LimitOverrides);

    fn uses(&self, detail: Detail) -> Vec<LimitUse>;
}

/// The shared limits of one broker.
#[derive(Default)]
pub struct SharedLimits {
    pub overrides: LimitOverrides,
    /// Locked while values are applied, so that a new part cannot miss a change. Nothing awaits meanwhile.
    parts: Mutex<Vec<Arc<dyn Limited>>>,
}

impl SharedLimits {
    /// Returns limits with the cluster's present values, and the task that applies later ones.
    #[inline(never)]
    pub fn following(table: Published<MetadataTable>) -> (Arc<Self>, BoxFuture<'static, ()>) {
        let limits = Arc::new(Self::default());
        let mut changes = table.changes();
        let mut applied = table.with(values);
        limits.apply(&applied);
        limits.follow_spaces(&table);
        let followed = Arc::clone(&limits);
        let task = async move {
            while changes.changed().await.is_ok() {
                followed.follow_spaces(&table);
                let wanted = table.with(values);
                if wanted != applied {
                    followed.apply(&wanted);
                    applied = wanted;
                }
            }
        };
        (limits, Box::pin(task))
    }

    /// Takes over the cluster's spaces. Doing so under the metadata's lock keeps older ones from replacing newer ones.
    pub(crate) fn follow_spaces(&self, table: &Published<MetadataTable>) {
        table.with(|table| self.overrides.spaces().set(table.spaces()));
    }

    pub fn add(&self, part: Arc<dyn Limited>) {
        let mut parts = self.parts.lock();
        part.apply(&self.overrides);
        parts.push(part);
    }

    pub(crate) fn uses_of_parts(&self, detail: Detail) -> Vec<LimitUse> {
        let parts = self.parts.lock().clone();
        parts.iter().flat_map(|part| part.uses(detail)).collect()
    }

    fn apply(&self, values: &[(Limit, Option<usize>)]) {
        let parts = self.parts.lock();
        values.iter().for_each(|(limit, value)| self.overrides.set(*limit, *value));
        parts.iter().for_each(|part| part.apply(&self.overrides));
    }
}

fn values(table: &MetadataTable) -> Vec<(Limit, Option<usize>)> {
    Limit::ALL.iter().map(|limit| (*limit, table.config().limit(*limit))).collect()
}
