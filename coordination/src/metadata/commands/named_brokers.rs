//! Refuses a command in which a person names a broker that runs, but must not get replicas.

use flowstone_protocol::{BrokerId, Error, ErrorCode};

use super::super::ranking::{BrokerCondition, Ranking};
use super::super::table::MetadataTable;
use super::super::usage::Usage;
use super::MetadataCommand;
use super::partitions::find;

/// Checks the brokers that get new replicas by `command`. Brokers that are unknown, down or draining are left to the
/// command's own checks.
pub(super) fn check(table: &MetadataTable, usage: &Usage, command: &MetadataCommand) -> Result<(), Error> {
    let named: Vec<BrokerId> = match command {
        MetadataCommand::MovePartition(wanted) => {
            let (_, _, entry) = find(table, &wanted.topic, wanted.partition)?;
            let is_new = |broker: &BrokerId| entry.replicas().iter().all(|place| place.broker != *broker);
            wanted.brokers.iter().copied().filter(is_new).collect()
        }
        MetadataCommand::ReplaceBroker(replace) => vec![replace.new],
        _ => return Ok(()),
    };
    let unfit = usage.unfit_brokers(table);
    for broker in named.into_iter().filter_map(|id| table.broker(id)).filter(|broker| broker.takes_replicas()) {
        if let Some(reason) = Ranking::Move.objection(BrokerCondition::of(broker, &unfit)) {
            let text = format!(
                "broker {} {reason} and accepts no new replicas; see `flowstone cluster health`, or name another one",
                broker.id
            );
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        }
    }
    Ok(())
}
