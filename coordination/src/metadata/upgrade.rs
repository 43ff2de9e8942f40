//! Decides when the cluster's feature level rises, and says where an upgrade stands.
//!
//! A rise ends the way back to the last release. So a cluster of several brokers waits until all have run the new release
//! for [`MetadataRules::upgrade_wait`](super::table::MetadataRules::upgrade_wait), or until an operator finishes the
//! upgrade. A hold makes it wait without end. Only a migration never waits. See `docs/internals/upgrades.md`.

pub mod stored;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use flowstone_basics::levels::{FeatureGate, OLDEST_SERVED, gates};
use flowstone_protocol::{Advice, BrokerId, Error, ErrorCode, Offset, advice};

use super::table::{BrokerEntry, MetadataTable, ReplicaLocation};

/// Time after which the controller stores how long the cluster has waited. A new controller counts that part again.
const STEP: Duration = Duration::from_secs(60);
/// The features that each level brings, for people.
const FEATURES: &[(FeatureGate, &str)] = &[
    (gates::UNPROVEN_REPLICAS, "brokers that may come back from an older copy of their disk"),
    (gates::SKIPPED_OFFSETS, "recoveries and restores that skip the offsets of lost records"),
    (gates::SOURCE_NUMBERS, "mirrors that keep their sources' offsets and schema ids free"),
    (gates::ENDED_SESSIONS, "logouts that end a login on all brokers"),
    (gates::SAFE_DEFAULTS, "the safe defaults of a new cluster"),
];

/// Checks that the cluster has the feature level of `gate`. `what` names the feature, in the singular.
///
/// # Errors
/// `UNSUPPORTED`, with the text of [`level_refusal`].
pub fn check_level(table: &MetadataTable, gate: FeatureGate, what: &str) -> Result<(), Error> {
    check_level_at_least(table, gate.level(), what)
}

/// Like [`check_level`], for a level that is known only at run time, such as that of a backup.
///
/// # Errors
/// `UNSUPPORTED` if the cluster's feature level is below `needed`.
pub fn check_level_at_least(table: &MetadataTable, needed: u32, what: &str) -> Result<(), Error> {
    let level = table.feature_level();
    if level >= needed.cast_signed() {
        return Ok(());
    }
    Err(Error::new(ErrorCode::Unsupported, refusal(level, needed, what)))
}

/// Returns the text that refuses the feature `what` in a cluster at `level`.
pub fn level_refusal(level: i32, gate: FeatureGate, what: &str) -> String {
    refusal(level, gate.level(), what)
}

fn refusal(level: i32, needed: u32, what: &str) -> String {
    format!(
        "{what} needs feature level {needed}, and the cluster has {level}; upgrade all brokers, then run `flowstone \
         cluster upgrade finish`"
    )
}

/// Returns whether a cluster at the feature level `level` must be migrated before its brokers serve.
pub fn needs_migration(level: i32) -> bool {
    level < OLDEST_SERVED.cast_signed()
}

/// Returns whether the brokers run different releases. Fenced brokers do not count: one that died before an upgrade
/// would keep its own replicas from being replaced.
pub fn is_under_way(table: &MetadataTable) -> bool {
    let alive = table.brokers().filter(|broker| !broker.fenced);
    let mut releases = alive.map(|broker| (broker.version.as_str(), supported_level(table, broker)));
    releases.next().is_some_and(|first| releases.any(|other| other != first))
}

/// Returns the newest feature level that the release of `broker` supports. Its registration may name a lower one: see
/// [`stored::Release`].
pub fn supported_level(table: &MetadataTable, broker: &BrokerEntry) -> i32 {
    let level = stored::release(table, broker).map_or(broker.feature_level, |release| release.level);
    level.max(table.feature_level())
}

/// Returns the feature level to which the cluster can be raised: the newest that every broker supports. Returns `None`
/// if that level is no higher than the current one, or if one of the metadata log's initial voters has not registered
/// yet.
pub fn feature_level_due(table: &MetadataTable) -> Option<i32> {
    let bootstrap_record = table.bootstrap_record()?;
    if !bootstrap_record.voters.iter().all(|voter| has_come(table, voter)) {
        return None;
    }
    let known = table.brokers().map(|broker| supported_level(table, broker)).min()?;
    (known > bootstrap_record.feature_level).then_some(known)
}

fn has_come(table: &MetadataTable, voter: &ReplicaLocation) -> bool {
    table.broker(voter.broker).is_some() || table.removed(voter.directory).is_some()
}

/// Returns the feature level to which the controller raises the cluster now, without an operator's command.
pub(super) fn level_without_command(table: &MetadataTable) -> Option<i32> {
    let common = feature_level_due(table)?;
    let never_waits = table.brokers().count() == 1 || table.rules().upgrade_wait.is_zero();
    let is_free = match phase(table) {
        Phase::Held => false,
        Phase::Waiting { left } => never_waits || left.is_zero(),
        Phase::Finished | Phase::Mixed | Phase::Paused { .. } => never_waits,
    };
    is_free.then_some(common)
}

/// Where an upgrade stands. In all phases but the first, each broker can go back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// No broker supports a higher level than the cluster has.
    Finished,
    /// Some brokers support a higher level, and others do not.
    Mixed,
    /// All brokers support a higher level, and an operator holds the upgrade.
    Held,
    /// Like `Waiting`, but a broker is fenced or its disk hangs, so the time does not count.
    Paused { left: Duration },
    /// All brokers run the new release. The level rises after `left`.
    Waiting { left: Duration },
}

/// Returns where the cluster's upgrade stands by its metadata, which does not know of disks that hang.
pub fn phase(table: &MetadataTable) -> Phase {
    let left = table.rules().upgrade_wait.saturating_sub(stored::waited(table).unwrap_or_default());
    if newest_level(table) == table.feature_level() {
        Phase::Finished
    } else if feature_level_due(table).is_none() {
        Phase::Mixed
    } else if stored::held_since(table).is_some() {
        Phase::Held
    } else if table.brokers().any(|broker| broker.fenced) {
        Phase::Paused { left }
    } else {
        Phase::Waiting { left }
    }
}

/// Returns where the cluster's upgrade stands while the disks of the brokers `hung` hang.
pub fn phase_with(table: &MetadataTable, hung: &[BrokerId]) -> Phase {
    match phase(table) {
        Phase::Waiting { left } if !hung.is_empty() => Phase::Paused { left },
        phase => phase,
    }
}

/// Returns the highest feature level that any broker supports.
pub fn newest_level(table: &MetadataTable) -> i32 {
    table.brokers().map(|broker| supported_level(table, broker)).max().unwrap_or(table.feature_level())
}

/// Returns the features that the cluster gets when the upgrade is finished.
pub fn waiting_features(table: &MetadataTable) -> impl Iterator<Item = &'static str> + use<> {
    let levels = table.feature_level() + 1..=newest_level(table);
    FEATURES.iter().filter(move |(gate, _)| levels.contains(&gate.level().cast_signed())).map(|(_, feature)| *feature)
}

/// Where an upgrade stands, for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub what: String,
    pub remedy: Advice,
}

/// Describes an unfinished upgrade, or a hold that waits for the next one. Returns `None` if there is neither.
pub fn summary(table: &MetadataTable, hung: &[BrokerId]) -> Option<Summary> {
    let end_hold = advice!(
        upgrade_is_finished_by_following_the_notes,
        "`flowstone cluster upgrade finish` ends the upgrade, and `flowstone cluster upgrade resume` the hold"
    );
    let (level, newest, is_held) = (table.feature_level(), newest_level(table), stored::held_since(table).is_some());
    let (what, remedy) = match phase_with(table, hung) {
        Phase::Finished if !is_held => return None,
        Phase::Finished => (
            format!("the next upgrade is held: the feature level will stay {level}"),
            advice!(pause_maintenance_and_hold_are_ended, "`flowstone cluster upgrade resume` ends the hold"),
        ),
        Phase::Mixed => (
            format!(
                "an upgrade is under way{}: feature level {newest} is not supported by {}",
                if is_held { ", and held" } else { "" },
                named(&older(table))
            ),
            advice!(upgrade_is_finished_by_following_the_notes, "upgrade the other brokers, one at a time"),
        ),
        Phase::Held => (format!("the upgrade is held at feature level {level}: each broker can go back"), end_hold),
        Phase::Paused { left } if down(table).is_empty() => (
            format!(
                "the wait for feature level {newest} is paused, with {} left, while a disk hangs on {}",
                roughly(left),
                named(&Vec::from_iter(hung.iter().map(|broker| broker.get())))
            ),
            advice!(upgrade_with_a_hung_disk_goes_back, "check the disk; if the new release is the cause, go back"),
        ),
        Phase::Paused { left } => (
            format!(
                "the wait for feature level {newest} is paused, with {} left, until all brokers run; down: {}",
                roughly(left),
                named(&down(table))
            ),
            advice!(upgrade_is_finished_by_following_the_notes, "start each broker, or remove it from the cluster"),
        ),
        Phase::Waiting { left } => (
            format!("the feature level rises to {newest} in {}; until then each broker can go back", roughly(left)),
            advice!(
                upgrade_is_finished_by_following_the_notes,
                "`flowstone cluster upgrade finish` raises it now, and `flowstone cluster upgrade hold` stops the clock"
            ),
        ),
    };
    Some(Summary { what, remedy })
}

/// Checks that an operator may finish the upgrade. Returns a warning if a broker is down.
///
/// # Errors
/// `INVALID_REQUEST` while a broker runs an older release, or last ran one.
pub fn check_finish(table: &MetadataTable) -> Result<Option<String>, Error> {
    let (newest, mut down) = (newest_level(table), down(table));
    match phase(table) {
        Phase::Finished => Ok(None),
        Phase::Mixed => {
            let older = older(table);
            down.retain(|broker| older.contains(broker));
            let mut text = format!(
                "the upgrade cannot be finished, because feature level {newest} is not supported by {}; start the new \
                 release there",
                named(&older)
            );
            if !down.is_empty() {
                text += &format!(
                    ". Down: {}. If a broker is gone for good, replace and decommission it: `flowstone broker-admin`",
                    named(&down)
                );
            }
            Err(Error::new(ErrorCode::InvalidRequest, text))
        }
        _ => Ok((!down.is_empty()).then(|| {
            format!(
                "down: {}. After the upgrade, a broker can return only with the new release. If that release has \
                 stopped it, go back instead",
                named(&down)
            )
        })),
    }
}

/// Returns the ids of the brokers that lack the newest level, and of initial voters that have never registered.
fn older(table: &MetadataTable) -> Vec<i32> {
    let newest = newest_level(table);
    let older = table.brokers().filter(|broker| supported_level(table, broker) < newest).map(|broker| broker.id);
    let voters = table.bootstrap_record().into_iter().flat_map(|record| &record.voters);
    let absent = voters.filter(|voter| !has_come(table, voter)).map(|voter| voter.broker);
    older.chain(absent).map(|broker| broker.get()).collect()
}

fn down(table: &MetadataTable) -> Vec<i32> {
    table.brokers().filter(|broker| broker.fenced).map(|broker| broker.id.get()).collect()
}

fn named(brokers: &[i32]) -> String {
    let ids: Vec<String> = brokers.iter().map(i32::to_string).collect();
    format!("broker{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(", "))
}

fn roughly(time: Duration) -> String {
    match time.as_secs().div_ceil(60) {
        minutes @ ..120 => format!("{minutes} min"),
        minutes => format!("about {} h", (minutes + 30) / 60),
    }
}

/// Arguments of the controller's command that stores an upgrade's progress, and raises the level if it is time.
/// It also migrates a cluster that [needs that](needs_migration).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Advance {
    /// Time to add to the wait.
    pub(super) waited: Duration,
    /// Offset of the brokers' last change before that time. The time does not count if they have changed since.
    pub(super) brokers_changed_at: Option<Offset>,
}

/// Measures how long all brokers have run the new release. A broker begins a new one each time it becomes the
/// controller.
///
/// It uses only the controller's monotonic clock, so no wall clock can shorten the wait. Time without a controller, and
/// time that was not stored, makes the wait longer.
#[derive(Debug, Default)]
pub struct Stopwatch {
    /// Start of the time that is not stored yet, and the offset of the brokers' last change before it.
    began: Option<(Instant, Offset)>,
}

impl Stopwatch {
    /// Returns the command that the controller must submit now, if any. The disks of the brokers `hung` hang.
    pub fn due(&mut self, table: &MetadataTable, hung: &[BrokerId], now: Instant) -> Option<Advance> {
        let is_due = || level_without_command(table).is_some() || !stored::stale_keys(table).is_empty();
        self.measured(table, hung, now).or_else(|| is_due().then(Advance::default))
    }

    fn measured(&mut self, table: &MetadataTable, hung: &[BrokerId], now: Instant) -> Option<Advance> {
        let before = self.began.take();
        let Phase::Waiting { left } = phase_with(table, hung) else { return None };
        stored::waited(table)?;
        let changed_at = table.brokers_changed_at();
        let began = before.filter(|(_, at)| *at == changed_at).map_or(now, |(began, _)| began);
        let time = now.saturating_duration_since(began);
        let is_step = time >= STEP.min(left);
        self.began = Some((if is_step { now } else { began }, changed_at));
        // A controller that was paused has not seen whether the brokers ran.
        is_step.then_some(Advance { waited: time.min(2 * STEP), brokers_changed_at: Some(changed_at) })
    }
}
