//! Makes the listeners' limits on connections a part of the shared limits.

use std::sync::Arc;

use flowstone_broker_config::ListenerLimits;
use flowstone_broker_net::sockets::connections::Connections;
use flowstone_broker_node::shared_limits::Limited;
use flowstone_coordination::limits::{Detail, Limit, LimitOverrides, LimitUse};

use super::connection_limits::Gauges;

/// The connections of one protocol's listeners.
#[derive(Debug)]
pub(super) struct LimitedListener {
    name: &'static str,
    connections: Arc<Connections>,
    /// The limits of the broker's own configuration.
    own: ListenerLimits,
    gauges: Gauges,
}

impl LimitedListener {
    pub(super) fn new(name: &'static str, connections: &Arc<Connections>, gauges: &Gauges) -> Self {
        Self { name, connections: Arc::clone(connections), own: connections.allowed(), gauges: gauges.clone() }
    }
}

impl Limited for LimitedListener {
    fn apply(&self, overrides: &LimitOverrides) {
        let allowed = self.own.under(overrides);
        self.connections.allow(allowed);
        self.gauges.set(allowed.total);
        self.gauges.set(allowed.per_address);
    }

    fn uses(&self, detail: Detail) -> Vec<LimitUse> {
        let allowed = self.connections.allowed();
        let files = self.connections.allowed_by_files();
        let mut limits = Vec::from_iter(files.map(|max| (Limit::ConnectionFiles, max)));
        // If the files run out first, the advice to raise a key would not help.
        let keys = allowed.independent().filter(|key| files.is_none_or(|files| key.value < files));
        limits.extend(keys.filter_map(|key| Some((Limit::named(key.key)?, key.value))));
        let open = self.connections.by_address();
        let parts = || open.iter().map(|(address, count)| (address.to_string(), *count));
        limits.into_iter().map(|(limit, max)| LimitUse::of_parts(limit, max, detail, parts()).at(self.name)).collect()
    }
}
