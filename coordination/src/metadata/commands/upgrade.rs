//! Commands that store the state of an upgrade, and raise the feature level. [`upgrade`] decides when.

use flowstone_protocol::internal::ClusterConfigChanged;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::{Error, Timestamp};

use super::super::records::{show_broker, show_configs, show_fenced};
use super::super::table::{BrokerEntry, MetadataTable};
use super::super::upgrade::stored::{self, Release, WAITED};
use super::super::upgrade::{self, Advance, Phase};
use super::{Decided, MetadataReply, Registration, brokers, rise};
use crate::config::topic::TopicOverrides;

/// Incarnation of a broker whose session a migration has ended.
const NO_PROCESS: u64 = 0;

/// Registers a broker. If it supports a higher level than the cluster has, stores that level as its [`Release`].
pub(super) fn register(table: &MetadataTable, registration: Registration, now: Timestamp) -> Result<Decided, Error> {
    let (id, level) = (registration.id, table.feature_level());
    if registration.feature_level <= level {
        return brokers::register(table, registration);
    }
    let known = table.broker(id).filter(|known| known.version == registration.version);
    let before = known.and_then(|known| stored::release(table, known));
    let before = before.filter(|before| before.level == registration.feature_level);
    let release = Release {
        level: registration.feature_level,
        incarnation: registration.incarnation,
        since: before.map_or(now, |before| before.since),
    };
    let (mut records, reply) = brokers::register(table, Registration { feature_level: level, ..registration })?;
    if before != Some(release) {
        // A restart with the same release continues the wait. A new broker or another release begins it again.
        let unset = Vec::from_iter(before.is_none().then(|| WAITED.to_owned()));
        records.extend(changed(&[(Release::key(id), release.to_string())].into(), unset));
    }
    Ok((records, reply))
}

/// Raises the level to the newest that all brokers support, and forgets the upgrade's state and its hold.
pub(super) fn finish(table: &MetadataTable) -> Decided {
    let mut records = Vec::new();
    if let Some(level) = upgrade::feature_level_due(table) {
        records = rise::to(table, level);
        // Brokers of a still newer release keep their entries.
        let is_ahead = |broker: &BrokerEntry| stored::release(table, broker).is_some_and(|it| it.level > level);
        let kept: Vec<String> = table.brokers().filter(|it| is_ahead(it)).map(|it| Release::key(it.id)).collect();
        let keys = table.config().settings().keys().filter(|key| stored::is_key(key) && !kept.contains(key));
        records.extend(changed(&TopicOverrides::new(), keys.cloned().collect()));
    }
    (records, MetadataReply::Done)
}

/// Raises the level if the controller may do that by itself. Otherwise stores the progress of the wait.
pub(super) fn advance(table: &MetadataTable, advance: Advance) -> Decided {
    if upgrade::needs_migration(table.feature_level()) {
        return migrate(table);
    }
    if upgrade::level_without_command(table).is_some() {
        return finish(table);
    }
    let (mut set, mut unset) = (TopicOverrides::new(), stored::stale_keys(table));
    let counts = matches!(upgrade::phase(table), Phase::Waiting { .. })
        && advance.brokers_changed_at == Some(table.brokers_changed_at());
    if let Some(before) = stored::waited(table).filter(|_| counts) {
        set.insert(WAITED.to_owned(), before.saturating_add(advance.waited).as_millis().to_string());
    }
    unset.retain(|key| !set.contains_key(key));
    (Vec::from_iter(changed(&set, unset)), MetadataReply::Done)
}

/// Raises the cluster of an older release to the newest level, whichever brokers are down, and forgets its hold.
///
/// All registered processes are the older release's. Their sessions end, so one that was cut off and still runs stops
/// serving at its next heartbeat.
fn migrate(table: &MetadataTable) -> Decided {
    let mut records = Vec::new();
    for broker in table.brokers() {
        records.push(show_broker(&BrokerEntry { incarnation: NO_PROCESS, ..BrokerEntry::clone(broker) }));
        // The record above has unfenced it.
        records.extend(broker.fenced.then(|| show_fenced(broker.id, true)));
    }
    records.extend(rise::by_migration(table));
    let keys = table.config().settings().keys().filter(|key| stored::is_key(key));
    records.extend(changed(&TopicOverrides::new(), keys.cloned().collect()));
    (records, MetadataReply::Done)
}

fn changed(set: &TopicOverrides, unset: Vec<String>) -> Option<Kind> {
    let is_change = !set.is_empty() || !unset.is_empty();
    is_change.then(|| Kind::ClusterConfigChanged(ClusterConfigChanged { set: show_configs(set), unset }))
}
