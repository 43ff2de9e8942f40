//! Checks and carries out a change of an existing topic, for `topic alter` and `apply`.

use super::replicas::{self, Host, Hosts, Placed};
use super::retention;
use crate::failure::{Failure, Outcome};
use crate::output::moves;
use crate::output::stdio::{confirm_losses, say};
use flowstone_client::{Admin, AlterTopic, BrokerState, ConfigSource, PlannedMove, RetentionLoss, TopicDescription};
use futures::{StreamExt, TryStreamExt, stream};

const MIN_IN_SYNC: &str = "min.insync.replicas";
pub(crate) const PROTECTED: &str = "flowstone.protected";
/// Number of calls about moves that are in flight at once.
const CALLS_AT_ONCE: usize = 8;

/// A change of one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) name: String,
    pub(crate) partitions: Option<i32>,
    pub(crate) replicas: Option<i32>,
    pub(crate) set: Vec<(String, String)>,
    pub(crate) unset: Vec<String>,
}

/// A change that the cluster would accept.
#[derive(Debug)]
pub(crate) struct Checked {
    pub(crate) change: Change,
    pub(crate) before: TopicDescription,
    /// The topic after the change, but without the moves.
    pub(crate) after: TopicDescription,
    /// One move for each partition that has another number of replicas.
    pub(crate) moves: Vec<PlannedMove>,
}

/// Asks the cluster for its brokers, with their loads and disks.
pub(crate) async fn hosts(admin: &Admin) -> Outcome<Hosts> {
    let health = admin.cluster_health().await?;
    let autopilot = admin.describe_autopilot().await?;
    let brokers = health.brokers.into_iter().map(|broker| {
        let seen = autopilot.brokers.iter().find(|it| it.id == broker.id);
        let total_bytes = seen.and_then(|it| it.disk_total_bytes).unwrap_or(broker.disk_total_bytes);
        let free_bytes = match total_bytes {
            _ if seen.is_some_and(|it| it.disk_full) => 0,
            0 => u64::MAX,
            _ => broker.disk_free_bytes,
        };
        let above_limit = total_bytes / 100 * u64::from(100_u32.saturating_sub(autopilot.disk_max_percent));
        let host = Host {
            takes_replicas: broker.state == BrokerState::Alive && !broker.draining,
            replicas: broker.replicas,
            is_unfit: broker.maintenance_until_ms.is_some() || seen.is_some_and(|it| it.degraded),
            free_bytes,
            spare_bytes: free_bytes.saturating_sub(above_limit),
            planned_bytes: 0,
            rack: broker.rack,
        };
        (broker.id, host)
    });
    Ok(brokers.collect())
}

/// Sends a change, and warns if it moves keys away from their records.
pub(super) async fn alter_and_warn(admin: &Admin, request: AlterTopic) -> Outcome<TopicDescription> {
    let warning = admin.placement_warning(&request).await;
    let after = admin.alter_topic(request).await?;
    if let Some(warning) = warning {
        say(format_args!("warning: topic {}: {warning}", after.name));
    }
    Ok(after)
}

/// Has the user confirm the records that the `changes` would delete. Each comes with its topic as it would be then.
pub(crate) async fn confirm_record_losses(
    admin: &Admin,
    changes: Vec<(&Change, &TopicDescription)>,
    yes: bool,
) -> Outcome {
    let mut losses = Vec::new();
    for (change, after) in changes {
        if !yes && change.can_delete_records() {
            losses.extend(admin.retention_loss(after).await.map(|loss| loss.message));
        }
    }
    confirm_losses(&losses, yes)
}

impl Change {
    pub(super) fn can_delete_records(&self) -> bool {
        self.set.iter().map(|(key, _)| key).chain(&self.unset).any(|key| RetentionLoss::can_follow_from(key))
    }

    /// Returns the request for the partitions and settings; `None` if neither changes.
    pub(super) fn request(&self) -> Option<AlterTopic> {
        if self.partitions.is_none() && self.set.is_empty() && self.unset.is_empty() {
            return None;
        }
        let request = self.partitions.into_iter().fold(AlterTopic::new(&self.name), AlterTopic::partitions);
        let request = self.set.iter().fold(request, |request, (key, value)| request.set(key, value));
        Some(self.unset.iter().fold(request, AlterTopic::unset))
    }

    /// Returns whether a partition of `topic` gains replicas.
    fn adds_replicas(&self, topic: &TopicDescription) -> bool {
        self.replicas.is_some_and(|count| topic.partitions.iter().any(|it| it.replicas.len() < count as usize))
    }

    /// Checks the change against the topic `before`, and plans its moves. Changes nothing in the cluster. `hosts` is
    /// only used if the number of replicas changes.
    pub(crate) async fn check(self, admin: &Admin, before: TopicDescription, hosts: &mut Hosts) -> Outcome<Checked> {
        self.check_without_moves(admin, before).await?.with_moves(admin, hosts).await
    }

    /// The first part of [`Self::check`], which does not depend on the changes of other topics.
    pub(crate) async fn check_without_moves(self, admin: &Admin, before: TopicDescription) -> Outcome<Checked> {
        // The broker would check a higher minimum against the present replicas, so it is checked below instead.
        let mut asked = self.clone();
        let is_minimum =
            |(key, value): &(String, String)| key == MIN_IN_SYNC && matches!(value.parse(), Ok(1..=i32::MAX));
        let held_back = asked.set.iter().position(is_minimum).filter(|_| self.adds_replicas(&before));
        let held_back = held_back.map(|at| asked.set.remove(at).1);
        let mut after = match asked.request() {
            Some(request) => alter_and_warn(admin, request.validate_only(true)).await?,
            None => before.clone(),
        };
        if let Some(value) = held_back
            && let Some(config) = after.configs.iter_mut().find(|config| config.key == MIN_IN_SYNC)
        {
            (config.value, config.source) = (value, ConfigSource::Topic);
        }
        let Some(count) = self.replicas else { return Ok(Checked { change: self, before, after, moves: Vec::new() }) };
        // The settings change before replicas are dropped, and must neither end a protection for that nor begin one.
        before.check_may_resize(count as usize)?;
        after.check_may_resize(count as usize)?;
        let majority = count / 2 + 1;
        let minimum = retention::value(&after.configs, MIN_IN_SYNC).and_then(|value| value.parse::<i32>().ok());
        if let Some(minimum) = minimum.filter(|minimum| *minimum > majority) {
            return Err(Failure::usage(format!(
                "topic {}: {MIN_IN_SYNC} ({minimum}) would be above the majority of {count} replica(s); set it to \
                 {majority} in the same change",
                self.name
            )));
        }
        Ok(Checked { change: self, before, after, moves: Vec::new() })
    }
}

async fn plan_moves(
    admin: &Admin,
    topic: &TopicDescription,
    count: usize,
    hosts: &mut Hosts,
) -> Outcome<Vec<PlannedMove>> {
    let placed: Vec<_> = topic
        .partitions
        .iter()
        .map(|it| Placed { replicas: &it.replicas, in_sync: &it.in_sync, bytes: it.log_bytes })
        .collect();
    let targets = replicas::resize(&placed, count, hosts)
        .map_err(|why| Failure::usage(format!("topic {}: {why}", topic.name)))?;
    let changed = topic.partitions.iter().zip(targets).filter(|(partition, to)| partition.replicas != *to);
    let planned = stream::iter(changed).map(|(partition, to)| async move {
        // This checks the permission, and that no other move is under way. It names the present brokers, because the
        // target would be checked against the settings from before the change.
        let mut planned = admin.plan_move(&topic.name, partition.partition, &partition.replicas).await?;
        planned.bytes = partition.log_bytes * to.len().saturating_sub(planned.from.len()) as u64;
        planned.to = to;
        Ok::<_, Failure>(planned)
    });
    planned.buffered(CALLS_AT_ONCE).try_collect().await
}

impl Checked {
    /// Plans the moves that a new number of replicas needs.
    pub(crate) async fn with_moves(self, admin: &Admin, hosts: &mut Hosts) -> Outcome<Checked> {
        let Some(count) = self.change.replicas else { return Ok(self) };
        let moves = plan_moves(admin, &self.before, count as usize, hosts).await?;
        Ok(Checked { moves, ..self })
    }

    /// Prints how many records the topic would lose, if the change shortens its retention.
    pub(crate) async fn tell_loss(&self, admin: &Admin) {
        retention::tell(admin, &self.after).await;
    }

    /// Returns whether a partition loses replicas.
    pub(crate) fn drops_replicas(&self) -> bool {
        self.moves.iter().any(|planned| planned.to.len() < planned.from.len())
    }

    /// Returns the request that comes before the moves, and the one that comes after them.
    ///
    /// `min.insync.replicas` must fit the replicas at every moment, so the settings come after added replicas and
    /// before dropped ones. New partitions come last, and get the new number of replicas.
    pub(crate) fn requests(&self) -> (Option<AlterTopic>, Option<AlterTopic>) {
        if self.moves.is_empty() || self.change.adds_replicas(&self.before) {
            return (None, self.change.request());
        }
        let settings = Change { partitions: None, ..self.change.clone() };
        (settings.request(), Change { set: Vec::new(), unset: Vec::new(), ..self.change.clone() }.request())
    }

    /// Changes the topic and begins its moves, without waiting for them.
    pub(crate) async fn begin(&self, admin: &Admin) -> Outcome {
        let (before_moves, after_moves) = self.requests();
        if let Some(request) = before_moves {
            admin.alter_topic(request).await?;
        }
        let begun = stream::iter(&self.moves).map(|it| admin.shift_partition(&it.topic, it.partition, &it.to));
        let _: Vec<PlannedMove> = begun.buffered(CALLS_AT_ONCE).try_collect().await.map_err(moves::not_confirmed)?;
        if let Some(request) = after_moves {
            admin.alter_topic(request).await?;
        }
        Ok(())
    }
}
