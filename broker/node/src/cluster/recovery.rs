//! Recovers the metadata after a majority of its replicas is lost for good. The replica on one broker then continues as
//! the only voter.
//!
//! Steps of a recovery:
//!
//! 1. An operator requests it. The request is refused while any broker reports that a controller exists, or while a
//!    majority of the voters answers.
//! 2. The surviving broker persists a new id for its metadata replica, together with that replica's old id.
//! 3. It opens the log under the new id, as the only voter, and so becomes the leader. A damaged log is rebuilt first.
//! 4. It commits `PartitionRecovered`. The metadata then contains the new id, and all other replicas get new ids too.
//!
//! An interrupted recovery is completed as follows:
//!
//! - A starting broker opens the replica under the persisted id.
//! - A broker may find that it leads the metadata log as the only voter, under an id that the metadata does not
//!   contain. It then commits the missing `PartitionRecovered` record before anything else.

use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::commands::{MetadataCommand, RecoverPartition};
use flowstone_coordination::metadata::table::{METADATA_PARTITION, METADATA_TOPIC, MetadataTable, ReplicaLocation};
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::peer::{HelloRequest, HelloResponse, ReplicaSurvey};
use flowstone_protocol::{BrokerId, Error, ErrorCode, ReplicaId, pb};
use flowstone_replication::{Health, Membership, Role};
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;

use super::broker_calls::{RecoverMetadata, send};
use super::controller_client::{ControllerClient, MetadataRecovery};
use crate::access::{Caller, Operation, Resource};
use crate::partitions::calls::group;
use crate::partitions::open::Replica;
use crate::partitions::{losses, surveys};

/// Maximum time that a forced recovery waits for the surviving metadata replica to become leader. As the only voter,
/// the replica leads as soon as its log is open.
const RECOVERY_MAX: Duration = Duration::from_secs(30);
/// Timeout of the `Hello` calls that find out, before a forced recovery, which brokers are still running.
const HELLO_MAX: Duration = Duration::from_secs(2);
/// Timeout for forwarding an operator's request to force-recover the metadata log. The request goes to the broker that
/// has the surviving replica of that log.
const FORWARD_MAX: Duration = Duration::from_secs(60);

fn refused(text: String) -> Error {
    Error::new(ErrorCode::InvalidRequest, text).with_topic(METADATA_TOPIC)
}

/// Handles an operator's request to force-recover the metadata log from one broker's replica. Forwards the request to
/// that broker unless it is this one.
///
/// # Errors
/// Fails if the recovery is not necessary or not possible. The error message says what to do.
#[inline(never)]
pub fn handle_request<'a>(
    control: &'a Arc<ControllerClient>,
    caller: &'a Caller,
    request: pb::RecoverPartitionRequest,
) -> BoxFuture<'a, Result<pb::RecoverPartitionResponse, Error>> {
    Box::pin(async move {
        caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
        let survivor = BrokerId::new(request.from_broker_id);
        if survivor == control.me {
            return recover(control, request).await;
        }
        check_no_controller(control)?;
        send(&control.peers, survivor, &RecoverMetadata(request), FORWARD_MAX).await
    })
}

/// Force-recovers the metadata log from the replica on this broker. The recovery continues even if the caller stops
/// waiting.
///
/// # Errors
/// Fails if the recovery is not necessary or not possible. The error message says what to do.
pub(crate) async fn recover(
    control: &Arc<ControllerClient>,
    request: pb::RecoverPartitionRequest,
) -> Result<pb::RecoverPartitionResponse, Error> {
    let control = Arc::clone(control);
    let recovering = tokio::spawn(async move { run(&control, request.validate_only).await });
    recovering.await.map_err(|_| Error::shutting_down())?
}

async fn run(control: &ControllerClient, validate_only: bool) -> Result<pb::RecoverPartitionResponse, Error> {
    // Only one recovery runs at a time. Each assigns a new replica id, and a second recovery would discard the replica
    // of the first.
    let _turn = control.recovering.lock().await;
    let status = control.metadata().status();
    let mut survey =
        ReplicaSurvey { end_offset: status.end_offset.get(), last_term: status.term.get(), ..ReplicaSurvey::default() };
    // If the replica already leads under its new id, only the record of the recovery is missing.
    if unrecorded_survivor(control).is_none() || !status.is_ready() {
        check_no_controller(control)?;
        if matches!(status.health, Health::Lost { .. } | Health::Quarantined { .. } | Health::Failed { .. }) {
            let voters;
            (survey, voters) = survey_damaged(&control.metadata(), &control.table, control.me).await?;
            check_no_majority(control, None, &voters, None).await?;
        } else if matches!(status.role, Role::Opening | Role::Pulling) {
            let text = format!(
                "broker {} is still copying or opening the metadata; try again, or name another broker",
                control.me
            );
            return Err(refused(text));
        } else {
            let own = status.is_voter.then(|| control.metadata_id());
            // While voters are swapped, the table's old voters are not all that an election needs.
            let members = group(&control.metadata()).await?.membership;
            let is_swapped =
                |table: &MetadataTable| table.partition(METADATA_PARTITION).is_some_and(PartitionEntry::may_remove);
            let members = (members.is_joint() || control.table.with(is_swapped)).then_some(members);
            check_no_majority(control, own, &control.table.with(voters_in), members.as_ref()).await?;
        }
        if !validate_only {
            let survives_as = ReplicaId::new(rand::random::<u64>().max(1));
            let (done, opened) = oneshot::channel();
            control.recover.send(MetadataRecovery { survives_as, done }).await.map_err(|_| Error::shutting_down())?;
            opened.await.map_err(|_| {
                Error::new(
                    ErrorCode::StorageFailed,
                    "the metadata cannot be opened under its new id; see the broker's log",
                )
            })?;
            let metadata = control.metadata();
            let led = tokio::time::timeout(RECOVERY_MAX, metadata.ready()).await;
            led.map_err(|_| Error::new(ErrorCode::TimedOut, "the metadata has no leader yet; see the broker's log"))??;
        }
    }
    if !validate_only {
        commit_recovery_locked(control).await?;
    }
    let kept = format!(
        "the metadata of broker {} is kept up to offset {} (exclusive); changes that only other brokers had are lost, \
         and their metadata replicas are replaced",
        control.me, survey.end_offset
    );
    let detail = [vec![kept], losses::damage(&survey)].concat().join("; ");
    Ok(pb::RecoverPartitionResponse { detail, ..losses::described(&survey, control.me, &[], false) })
}

/// Reads the damaged metadata replica of the broker `me`, whose published state is `table`. Returns what a recovery
/// would keep, and the voters in that metadata.
///
/// # Errors
/// The metadata cannot be recovered from these files.
#[inline(never)]
pub fn survey_damaged<'a>(
    replica: &'a Replica,
    table: &'a Published<MetadataTable>,
    me: BrokerId,
) -> BoxFuture<'a, Result<(ReplicaSurvey, Vec<ReplicaLocation>), Error>> {
    Box::pin(async move {
        let lost = |why: &str| refused(format!("the metadata on broker {me} is lost too ({why}); name another broker"));
        // The copy refuses the same feature levels, and readers do not see its changes.
        let (machine, table) = PartitionMachine::metadata(table.with(MetadataTable::clone));
        let survey = surveys::read(replica.survey_job().await?, machine).await.map_err(|error| lost(&error.message))?;
        if table.with(|table| table.broker(me).is_none()) {
            return Err(lost("what is left of it does not know this broker"));
        }
        Ok((survey, table.with(voters_in)))
    })
}

fn voters_in(table: &MetadataTable) -> Vec<ReplicaLocation> {
    table.partition(METADATA_PARTITION).map(PartitionEntry::voters).unwrap_or_default()
}

/// Returns an error if this broker knows a controller. The metadata then has a majority and needs no recovery.
fn check_no_controller(control: &ControllerClient) -> Result<(), Error> {
    match control.controller() {
        Some(controller) => Err(refused(format!(
            "broker {controller} leads the metadata: it has a majority, so there is nothing to recover; see `flowstone \
             cluster health`"
        ))),
        None => Ok(()),
    }
}

/// Returns an error if another broker knows a controller, or if a majority of the metadata voters is running. A forced
/// recovery would then split the cluster: it would have two controllers, and two leaders for every partition. `own` is the
/// id of this broker's replica, if that can vote. `members` are that replica's, if they may differ from `voters`.
async fn check_no_majority(
    control: &ControllerClient,
    own: Option<ReplicaId>,
    voters: &[ReplicaLocation],
    members: Option<&Membership>,
) -> Result<(), Error> {
    let known =
        control.book.all().into_iter().filter(|(broker, entry)| *broker != control.me && !entry.address.is_empty());
    let asked = known.map(|(broker, entry)| async move {
        let said = control.peers.hello(&entry.address, HelloRequest::default(), HELLO_MAX).await.ok()?;
        Some((broker, said))
    });
    let said: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
    match majority(control.me, own, voters, members, &said) {
        Some(reason) => Err(refused(reason)),
        None => Ok(()),
    }
}

/// Returns the reason to refuse a forced recovery of the metadata log, or `None` if this check finds no reason. The
/// recovery is refused if a controller exists, or if a majority of the voters is running.
///
/// `said` holds the other brokers' responses to a `Hello` request. `own` is the id of this broker's metadata replica,
/// if that replica can vote.
fn majority(
    me: BrokerId,
    own: Option<ReplicaId>,
    voters: &[ReplicaLocation],
    members: Option<&Membership>,
    said: &[(BrokerId, HelloResponse)],
) -> Option<String> {
    if let Some((broker, said)) = said.iter().find(|(_, said)| said.controller_id >= 0) {
        return Some(format!(
            "broker {broker} reports that broker {} leads the metadata: a recovery would create a second controller \
             and two leaders per partition; connect broker {me} to these brokers, or try again in a moment if that \
             controller has just failed",
            said.controller_id
        ));
    }
    let answers = |replica: ReplicaId| {
        own == Some(replica) || said.iter().any(|(_, said)| said.metadata_voter_id == replica.get())
    };
    let alive: Vec<String> =
        voters.iter().filter(|voter| answers(voter.replica)).map(|voter| voter.broker.to_string()).collect();
    members.map_or(2 * alive.len() > voters.len(), |members| members.has_majority(answers)).then(|| {
        format!(
            "a majority of the metadata voters is running (brokers {}): they can elect a controller, and a recovery \
             would discard changes that they have acknowledged; check the network between them",
            alive.join(", ")
        )
    })
}

/// Returns the old id of this broker's metadata replica during a forced recovery, and `None` at other times. A forced
/// recovery gives the replica a new id. The recovery ends when the metadata record of that change is committed.
pub(crate) fn unrecorded_survivor(control: &ControllerClient) -> Option<ReplicaId> {
    let own = control.metadata_id();
    control.table.with(|table| {
        table.bootstrap_record()?;
        let me = table.broker(control.me)?;
        let entry = table.partition(METADATA_PARTITION)?;
        if entry.place(own).is_some() || me.metadata_replica == own {
            return None;
        }
        let place = entry.places().find(|place| place.broker == me.id && place.directory == me.directory);
        place.map(|place| place.replica).or(Some(me.metadata_replica).filter(|replica| replica.get() != 0))
    })
}

/// Completes a forced recovery of the metadata log by committing a `PartitionRecovered` record. Does nothing if this
/// broker is not the controller, or if no recovery is waiting for that record.
///
/// # Errors
/// This broker no longer leads the metadata partition, or is stopping.
pub(crate) async fn adopt(control: &ControllerClient) -> Result<(), Error> {
    if !control.leads() || unrecorded_survivor(control).is_none() {
        return Ok(());
    }
    let _turn = control.recovering.lock().await;
    commit_recovery_locked(control).await
}

async fn commit_recovery_locked(control: &ControllerClient) -> Result<(), Error> {
    let Some(survivor) = unrecorded_survivor(control).filter(|_| control.leads()) else { return Ok(()) };
    let (own, view) = (control.metadata_id(), group(&control.metadata()).await?);
    if !view.membership.is_only_voter(own) {
        return Ok(());
    }
    tracing::error!(from = %survivor, to = %own, "the metadata was recovered from this broker: changes may be lost");
    let voters = control.table.with(voters_in);
    let known_lost = voters.iter().map(|place| place.replica).filter(|replica| *replica != survivor).collect();
    let command = RecoverPartition {
        tp: METADATA_PARTITION,
        survivor,
        survives_as: Some(own),
        known_lost,
        reason: format!("an operator asked to recover the metadata from the replica on broker {}", control.me),
        seed: rand::random(),
        validate_only: false,
        lost: Vec::new(),
    };
    control.command(MetadataCommand::RecoverPartition(command)).await.map(|_| ())
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::DirectoryId;

    use super::*;

    #[test]
    fn recovery_is_refused_while_majority_or_controller_answers() {
        let (me, own) = (BrokerId::new(3), ReplicaId::new(30));
        let voters = [1, 2, 3].map(|broker| ReplicaLocation {
            broker: BrokerId::new(broker),
            directory: DirectoryId::new(broker as u128),
            replica: ReplicaId::new(broker as u64 * 10),
        });
        let says = |broker: i32, controller_id: i32, metadata_voter_id: u64| {
            let said = HelloResponse { controller_id, metadata_voter_id, ..HelloResponse::default() };
            (BrokerId::new(broker), said)
        };
        let check = |own: Option<ReplicaId>, said: &[(BrokerId, HelloResponse)], refused: Option<&str>| {
            let why = majority(me, own, &voters, None, said);
            match (&why, refused) {
                (None, None) => {}
                (Some(why), Some(part)) if why.contains(part) => {}
                _ => panic!("{said:?}: {why:?} rather than {refused:?}"),
            }
        };
        check(Some(own), &[], None);
        // The replicas of these brokers were wiped or lost. The brokers answer, but their replicas cannot vote.
        check(Some(own), &[says(1, -1, 0), says(2, -1, 0)], None);
        check(Some(own), &[says(2, -1, 20)], Some("a majority of the metadata voters is running (brokers 2, 3)"));
        check(None, &[says(2, -1, 20)], None);
        check(None, &[says(1, -1, 10), says(2, -1, 20)], Some("(brokers 1, 2)"));
        // The answer of a broker without a vote counts too, because this broker may be cut off from the controller.
        check(Some(own), &[says(4, 1, 0)], Some("broker 4 reports that broker 1 leads"));
        let outgoing = voters.map(|voter| voter.replica).to_vec();
        let joint = Membership { outgoing, ..Membership::alone(ReplicaId::new(40)) };
        let refuses = |said: &[_]| majority(me, Some(own), &voters, Some(&joint), said).is_some();
        assert!(!refuses(&[says(2, -1, 20)]), "the old voters cannot elect without the new one");
        assert!(refuses(&[says(2, -1, 20), says(4, -1, 40)]));
    }
}
