//! Chooses a topic's default replication factor, and checks that the cluster has enough brokers for a requested one.

use flowstone_protocol::{BrokerId, Error, ErrorCode};

use super::super::ranking::BrokerCondition;
use super::super::table::{MetadataTable, Topic};
use super::super::usage::Usage;
use crate::config::cluster::{ClusterConfig, REPLICATION_FACTOR};

/// Default number of replicas of a partition, if there are enough brokers.
pub const REPLICATION_FACTOR_DEFAULT: u32 = 3;

/// Returns the replication factor for a topic that is created without one.
pub fn default_replicas(table: &MetadataTable) -> u32 {
    replicas_under(table, table.config())
}

/// Returns what [`default_replicas`] would be if the cluster had the configuration `config`.
pub(super) fn replicas_under(table: &MetadataTable, config: &ClusterConfig) -> u32 {
    config.replication_factor().unwrap_or_else(|| automatic_replicas(table))
}

/// Returns the replication factor that follows from the number of brokers. Internal topics always have it.
pub fn automatic_replicas(table: &MetadataTable) -> u32 {
    REPLICATION_FACTOR_DEFAULT.min(staying(table))
}

/// Returns the requested number of replicas, or the default if `asked` is 0. Fails unless both conditions hold:
///
/// - The cluster has one broker per replica. Fenced brokers count, and draining brokers do not.
/// - Enough of these brokers are up and can serve, to run a majority of the replicas now.
pub(super) fn check_replicas(table: &MetadataTable, usage: &Usage, asked: i32) -> Result<u32, Error> {
    let able = table.brokers().filter(|broker| !broker.draining && is_up(table, usage, broker.id)).count() as u32;
    let staying = staying(table);
    let replicas = match asked {
        0 => default_replicas(table),
        asked => u32::try_from(asked).unwrap_or(0),
    };
    if (1..=staying).contains(&replicas) && able > replicas / 2 {
        return Ok(replicas);
    }
    let (text, all) = (if asked == 0 { replicas as i32 } else { asked }, table.brokers().count());
    let remedy = match able {
        0 => "start a broker, or stop draining one".to_owned(),
        _ if (1..=staying).contains(&replicas) => {
            format!("start the brokers that are down, or ask for 1 to {}", most_begun_by(able).min(staying))
        }
        _ => format!("ask for 1 to {}", most_begun_by(able).min(staying)),
    };
    let outage = first_outage(table, usage, table.brokers().map(|broker| broker.id));
    let remedy = outage.filter(|_| (1..=staying).contains(&replicas)).unwrap_or(remedy);
    let remedy = match table.config().replication_factor() {
        Some(_) if asked == 0 => format!("{remedy}, or change the cluster's `{REPLICATION_FACTOR}`"),
        _ => remedy,
    };
    Err(Error::new(
        ErrorCode::InvalidReplicationFactor,
        format!(
            "{text} replica(s) cannot be placed: of {all} broker(s) {able} can take one now, each holds at most one \
             replica of a partition, and a new partition needs a majority of its replicas running; {remedy}"
        ),
    ))
}

/// Checks that a majority of the brokers that a person has `assigned` to each new partition can serve.
pub(super) fn check_assigned(table: &MetadataTable, usage: &Usage, assigned: &[Vec<BrokerId>]) -> Result<(), Error> {
    for brokers in assigned {
        let up = brokers.iter().filter(|broker| is_up(table, usage, **broker)).count();
        if let Some(outage) = first_outage(table, usage, brokers.iter().copied()).filter(|_| up <= brokers.len() / 2) {
            let text = format!("a new partition needs a majority of its replicas running; {outage}");
            return Err(Error::new(ErrorCode::InvalidReplicationFactor, text));
        }
    }
    Ok(())
}

fn is_up(table: &MetadataTable, usage: &Usage, broker: BrokerId) -> bool {
    table.broker(broker).is_some_and(|known| BrokerCondition::of(known, &usage.unfit).is_up())
}

/// Describes the first of `brokers` that runs, but cannot serve.
fn first_outage(table: &MetadataTable, usage: &Usage, brokers: impl Iterator<Item = BrokerId>) -> Option<String> {
    brokers.filter(|broker| table.broker(*broker).is_some_and(|known| !known.fenced)).find_map(|broker| {
        let reason = usage.unfit.outage(broker)?;
        Some(format!("broker {broker} {reason}: see `flowstone cluster health`"))
    })
}

/// Returns the number of brokers that are not draining. Fenced brokers are included, so that a brief outage does not
/// reduce the number of replicas of a new topic.
fn staying(table: &MetadataTable) -> u32 {
    table.brokers().filter(|broker| !broker.draining).count() as u32
}

/// Returns the highest replication factor at which the available brokers can host a majority of a partition's replicas.
/// `able` is the number of available brokers.
fn most_begun_by(able: u32) -> u32 {
    able * 2 - 1
}

/// Returns the smallest number of replicas that any partition of the topic has. After reassignments, this number may be
/// below the topic's replication factor.
pub(super) fn fewest_replicas(topic: &Topic) -> u32 {
    topic.partitions.iter().map(|entry| entry.replicas().len() as u32).min().unwrap_or_default()
}
