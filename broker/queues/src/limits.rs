//! The queues' part of the shared limits: the memory of open jobs, and the workers of one queue.

use std::collections::BTreeMap;
use std::sync::Weak;

use flowstone_broker_node::shared_limits::Limited;
use flowstone_coordination::limits::{Detail, Limit, LimitOverrides, LimitUse};
use flowstone_queues::OpenBudget;

use crate::Queues;

pub(crate) struct LimitedQueues(pub(crate) Weak<Queues>);

impl Limited for LimitedQueues {
    fn apply(&self, overrides: &LimitOverrides) {
        let Some(queues) = self.0.upgrade() else { return };
        queues.open_budget.allow(overrides.or(Limit::QueueOpenBytes, queues.node.config.queues.open_bytes));
    }

    fn uses(&self, detail: Detail) -> Vec<LimitUse> {
        let Some(queues) = self.0.upgrade() else { return Vec::new() };
        let node = &queues.node;
        let figures = node.table.with(|table| queues.metrics.figures(table));
        let open = figures.iter().map(|(queue, figures)| {
            let open = figures.open.unwrap_or_default();
            let jobs = open.available + open.locked + open.waiting + open.blocked + open.dying;
            (queue.as_str(), OpenBudget::bytes_of(jobs as usize))
        });
        // Each topic of a queue has the same workers.
        let workers: BTreeMap<&str, usize> =
            figures.iter().map(|(queue, figures)| (queue.as_str(), figures.workers as usize)).collect();
        let workers_max = node.limits.overrides.or(Limit::GroupMembers, node.config.group.members);
        let budget = &queues.open_budget;
        vec![
            LimitUse::new(Limit::QueueOpenBytes, budget.used_bytes(), budget.bytes_max()).by(detail, open),
            LimitUse::of_parts(Limit::GroupMembers, workers_max, detail, workers),
        ]
    }
}
