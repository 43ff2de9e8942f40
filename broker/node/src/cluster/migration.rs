//! Migrates a cluster whose feature level is below the one at which brokers serve.
//!
//! 1. Before its first write, a broker that may be in such a cluster [checks](check_others) that no older broker runs.
//! 2. It opens only its replica of the metadata, and [waits](announce) for its registration.
//! 3. The first controller commits the rise before it decides anything else.
//!
//! See `docs/internals/upgrades.md`.

use std::time::Duration;

use flowstone_basics::levels::OLDEST_SERVED;
use flowstone_coordination::metadata::commands::MetadataCommand;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::metadata::upgrade::{Advance, needs_migration};
use flowstone_protocol::peer::{HelloResponse, RegisterResponse};
use flowstone_protocol::{BrokerId, ClusterId, Error, ErrorCode};
use futures::future::join_all;

use super::controller_client::ControllerClient;
use super::joined_cluster::JoinedCluster;
use crate::readiness::Readiness;

/// Key of the reason for which a broker is not ready during a migration.
pub const CONCERN: &str = "migration";
/// Pause between two questions to a broker of the last release that does not know its cluster's level yet.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);
const REMEDY: &str = "stop all brokers, then start them all with this release, which migrates their data";

/// What the running brokers show of their cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Finding {
    /// The cluster has a level at which brokers serve.
    Served,
    /// No older broker has answered.
    NobodyOlder,
    /// A broker of the last release is starting, and may not have read up to the cluster's level. Says what to do.
    Undecided(String),
    /// A broker runs at a level at which this release cannot. Says what to do.
    Older(String),
}

/// Judges the answers to `Hello`, each with its address. If this broker has a `cluster`, only its brokers count.
fn judge(cluster: Option<ClusterId>, answers: &[(String, HelloResponse)]) -> Finding {
    let cluster_of = |answer: &HelloResponse| ClusterId::from_slice(&answer.founding.as_ref()?.cluster_id);
    let oldest_served = OLDEST_SERVED.cast_signed();
    let mut finding = Finding::NobodyOlder;
    for (address, answer) in answers.iter().filter(|(_, answer)| cluster.is_none() || cluster_of(answer) == cluster) {
        // A broker compares its clock only once it is registered, and so has all of the metadata.
        let has_joined = answer.clock.as_ref().is_some_and(|clock| clock.now_ms.is_some());
        let level = answer.cluster_feature_level;
        // A broker that waits for the migration names the newest level ahead of time.
        if level == oldest_served || (level > oldest_served && has_joined) {
            return Finding::Served;
        }
        let broker = answer.answerer.as_ref().map_or(-1, |answerer| answerer.broker_id);
        let older = format!("broker {broker} at {address} runs an older release");
        let is_behind = answer.feature_level == oldest_served && answer.founding.is_some() && needs_migration(level);
        if needs_migration(answer.feature_level) {
            finding = Finding::Older(format!("{older}, beside which this one cannot run; {REMEDY}"));
        } else if is_behind && has_joined {
            finding = Finding::Older(format!(
                "{older} at feature level {level}, and this one needs level {OLDEST_SERVED}; run `flowstone cluster \
                 upgrade finish` there first, or {REMEDY}"
            ));
        } else if is_behind && finding == Finding::NobodyOlder {
            finding = Finding::Undecided(format!(
                "{older}, and has not reached feature level {OLDEST_SERVED} while it starts; if this stays, {REMEDY}"
            ));
        }
    }
    finding
}

/// Asks the brokers at `addresses` with `hello` whether this release can run beside them. Returns whether one has shown
/// that `cluster` needs no migration. Brokers that do not answer are ignored, so that a dead one stops nothing.
///
/// # Errors
/// An older broker runs. The text names it, and says what to do.
pub async fn check_others<H, A>(
    cluster: Option<ClusterId>,
    addresses: &[String],
    readiness: &Readiness,
    hello: H,
) -> Result<bool, String>
where
    H: Fn(String) -> A,
    A: Future<Output = Result<HelloResponse, Error>>,
{
    loop {
        let mut asked = Vec::new();
        for address in addresses {
            let (address, answer) = (address.clone(), hello(address.clone()));
            asked.push(async move { Some((address, answer.await.ok()?)) });
        }
        let answers: Vec<(String, HelloResponse)> = join_all(asked).await.into_iter().flatten().collect();
        match judge(cluster, &answers) {
            Finding::Older(refusal) => return Err(refusal),
            Finding::Undecided(reason) => wait_for(readiness, &reason),
            finding => {
                readiness.release(CONCERN);
                return Ok(finding == Finding::Served);
            }
        }
        tokio::time::sleep(ASK_AGAIN_AFTER).await;
    }
}

/// Tells operators and other brokers that this broker waits for the migration. Older brokers that start from now on are
/// refused when they ask this one.
pub fn announce(joined: &JoinedCluster, readiness: &Readiness) {
    joined.set_migrating(true);
    wait_for(
        readiness,
        "the data is that of an older release, and is migrated once a majority of the metadata's voters runs this \
         one; start all brokers with this release",
    );
}

/// Passes on the `response` of the controller `from` to a registration.
///
/// # Errors
/// A retriable one if that controller runs an older release, which has started after this broker's check.
pub fn check_registered(
    from: BrokerId,
    response: RegisterResponse,
    readiness: &Readiness,
) -> Result<RegisterResponse, Error> {
    if !needs_migration(response.feature_level) {
        return Ok(response);
    }
    let reason = format!("the controller, broker {from}, runs an older release; {REMEDY}");
    wait_for(readiness, &reason);
    Err(Error::new(ErrorCode::LeaderNotReady, reason))
}

/// Keeps the broker from being ready, and logs `reason` if it is new.
fn wait_for(readiness: &Readiness, reason: &str) {
    if !readiness.held().iter().any(|held| held.ends_with(reason)) {
        tracing::info!(reason, "waiting to migrate");
    }
    readiness.hold(CONCERN, reason);
}

/// Commits the migration if the cluster needs one. This broker must be the controller.
pub(super) async fn commit(control: &ControllerClient) -> Result<(), Error> {
    let from = control.table.with(MetadataTable::feature_level);
    if needs_migration(from) {
        control.command(MetadataCommand::AdvanceUpgrade(Advance::default())).await?;
        let to = control.table.with(MetadataTable::feature_level);
        tracing::info!(from, to, "the cluster was migrated: older releases are refused from now on");
    }
    Ok(())
}

/// Refuses a registration, for the moment, until the controller has committed the migration.
pub(super) fn check_committed(control: &ControllerClient) -> Result<(), Error> {
    if needs_migration(control.table.with(MetadataTable::feature_level)) {
        return Err(Error::new(ErrorCode::LeaderNotReady, "the cluster is being migrated; try again in a moment"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::peer::{ClockReport, Founding};

    use super::*;
    use crate::partitions::open::LocalReplicas;

    const OURS: u128 = 9;

    /// Returns the answer of a broker whose release supports `release`, and which names `level` as its cluster's.
    fn answer(cluster: Option<u128>, release: i32, level: i32, has_joined: bool) -> (String, HelloResponse) {
        let founding = cluster
            .map(|id| Founding { cluster_id: ClusterId::new(id).to_bytes().to_vec().into(), ..Founding::default() });
        let clock = Some(ClockReport { now_ms: has_joined.then_some(1), ..ClockReport::default() });
        let answer = HelloResponse {
            founding,
            clock,
            feature_level: release,
            cluster_feature_level: level,
            ..HelloResponse::default()
        };
        ("host:7071".to_owned(), answer)
    }

    fn member(release: i32, level: i32, has_joined: bool) -> (String, HelloResponse) {
        answer(Some(OURS), release, level, has_joined)
    }

    fn found(answers: &[(String, HelloResponse)]) -> Finding {
        let finding = judge(Some(ClusterId::new(OURS)), answers);
        assert_eq!(judge(None, answers), finding, "an empty broker finds the same");
        finding
    }

    #[test]
    fn older_release_and_last_release_at_an_old_level_are_refused() {
        for release in 1..=5 {
            assert!(matches!(found(&[member(release, release, false)]), Finding::Older(it) if it.ends_with(REMEDY)));
        }
        let held = found(&[member(6, 5, true), member(6, 3, false)]);
        assert!(matches!(held, Finding::Older(it) if it.contains("`flowstone cluster upgrade finish`")));
        // The first broker has overlooked the second one.
        assert!(matches!(found(&[member(7, 7, false), member(5, 5, false)]), Finding::Older(_)));
    }

    #[test]
    fn broker_that_replays_old_metadata_causes_no_refusal() {
        assert!(matches!(found(&[member(6, 1, false)]), Finding::Undecided(_)));
        assert_eq!(found(&[member(6, 1, false), member(6, 6, false)]), Finding::Served);
        assert_eq!(found(&[member(7, 1, false)]), Finding::NobodyOlder);
    }

    #[test]
    fn straggler_of_an_older_release_keeps_nobody_out_of_a_served_cluster() {
        assert_eq!(found(&[member(4, 4, false), member(7, 7, true)]), Finding::Served);
    }

    #[test]
    fn broker_outside_the_cluster_counts_only_for_an_empty_one() {
        for stranger in [answer(Some(8), 5, 5, false), answer(None, 5, 0, false)] {
            assert_eq!(judge(Some(ClusterId::new(OURS)), std::slice::from_ref(&stranger)), Finding::NobodyOlder);
            assert!(matches!(judge(None, &[stranger]), Finding::Older(_)));
        }
        assert_eq!(found(&[answer(None, 6, 0, false)]), Finding::NobodyOlder, "a new cluster with the last release");
    }

    #[test]
    fn registration_at_an_older_controller_does_not_count() {
        let readiness = Readiness::new(LocalReplicas::default());
        let at = |feature_level| {
            let response = RegisterResponse { feature_level, ..RegisterResponse::default() };
            check_registered(BrokerId::new(2), response, &readiness)
        };
        assert!(at(6).is_ok() && readiness.held().is_empty());
        assert!(at(5).is_err_and(|error| error.is_retriable()));
        assert!(readiness.held().concat().contains("broker 2, runs an older release"));
    }
}
