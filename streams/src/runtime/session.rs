//! One membership of the app's group, with one layout and its workers. It turns leases into orders.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::{Assignor, Client, Lease, LeaseHolder, LeaseState};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::board::{Board, TaskState};
use super::commit::Committer;
use super::orders::{Claim, Claims, Orders};
use super::prepare::{existing, is_outdated};
use super::shares::Shares;
use super::worker::{self, Equipment};
use crate::engine::{CacheBudget, Code, RECORD_BYTES_MAX};
use crate::error::{Error, ErrorKind, Result};
use crate::layout::{Layout, TaskId};
use crate::locked;
use crate::store::{Stores, store_name};

/// The coordinator moves a task only to a member that lacks fewer records.
const READY_BELOW: u64 = 10_000;
const REPORT_EVERY: Duration = Duration::from_millis(100);
/// Time for which a process keeps the state of a task that it neither owns nor follows.
const UNUSED_STATE_KEPT: Duration = Duration::from_secs(600);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Session {
    client: Client,
    pub(super) board: Arc<Board>,
    stores: Arc<dyn Stores>,
    /// `None` if the app has only sinks.
    member: Option<LeaseHolder>,
    /// The partitions of which the session has had a lease. A commit under an earlier lease may still arrive.
    claimed: BTreeSet<(String, i32)>,
    /// By topic and partition.
    claims: BTreeMap<(String, i32), Arc<Claim>>,
    orders: Vec<watch::Sender<Orders>>,
    ends: FuturesUnordered<oneshot::Receiver<Result<()>>>,
    /// The worker of each number. It never changes, so two workers never have one store.
    worker_of: BTreeMap<i32, usize>,
    /// The numbers that the coordinator wants this process to follow, with the time since which it does.
    standby_since: BTreeMap<i32, Instant>,
    /// The local stores that no order needs, with the time since which that is so.
    unused: BTreeMap<String, Instant>,
}

impl Session {
    pub(super) async fn begin(
        client: &Client,
        layout: Arc<Layout>,
        code: Arc<Code>,
        stores: Arc<dyn Stores>,
        instance: &str,
    ) -> Result<Self> {
        let plan = layout.plan.clone();
        let mut session = Self {
            client: client.clone(),
            board: Arc::new(Board { layout: layout.clone(), instance: instance.to_owned(), posts: Default::default() }),
            stores: stores.clone(),
            member: None,
            claimed: BTreeSet::new(),
            claims: BTreeMap::new(),
            orders: Vec::new(),
            ends: FuturesUnordered::new(),
            worker_of: BTreeMap::new(),
            standby_since: BTreeMap::new(),
            unused: BTreeMap::new(),
        };
        if plan.inputs.is_empty() {
            return Ok(session);
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let workers = plan.settings.workers.unwrap_or(cores).min(layout.numbers() as usize);
        let shares = Shares::new(plan.settings.memory_bytes, workers);
        let budget = CacheBudget::new(shares.values);
        let equipment =
            Equipment { client: client.clone(), board: session.board.clone(), code, stores, budget, shares };
        // A producer takes no record that is larger than its buffer.
        let largest = layout.record_bytes_max.values().copied().fold(RECORD_BYTES_MAX, usize::max);
        let buffer = shares.buffer.max(2 * largest);
        let committer = |number| Committer::new(client, &plan, format!("{}.{instance}.{number}", plan.name), buffer);
        for (number, committer) in
            futures::future::try_join_all((0..workers).map(committer)).await?.into_iter().enumerate()
        {
            let (orders, received) = watch::channel(Orders::default());
            session.ends.push(worker::spawn(number, equipment.clone(), committer, received)?);
            session.orders.push(orders);
        }
        session.note_unused();
        session.member = Some(join(client, &layout, instance, session.readiness()).await?);
        Ok(session)
    }

    /// Runs until the app needs a new layout, because a topic or the manifest has changed. Dropping the future loses
    /// nothing.
    pub(super) async fn run(&mut self) -> Result<()> {
        loop {
            let Some(member) = &mut self.member else { return std::future::pending().await };
            let granted = tokio::select! {
                Some(ended) = self.ends.next() => return flatten(ended),
                granted = member.changed() => granted?,
                () = tokio::time::sleep(REPORT_EVERY) => Vec::new(),
            };
            let is_unknown = |lease: &Lease| {
                self.board.layout.topics.get(lease.topic()).is_none_or(|topic| lease.partition() >= topic.partitions)
            };
            // Another version may have taken the app over while this process was no member.
            if granted.iter().any(is_unknown)
                || !granted.is_empty() && is_outdated(&self.client, &self.board.layout).await
            {
                return Ok(());
            }
            for lease in granted {
                let partition = (lease.topic().to_owned(), lease.partition());
                self.claims.insert(partition.clone(), Claim::new(lease, self.claimed.insert(partition)));
            }
            if self.has_topic_changed().await? {
                return Ok(());
            }
            self.give_orders();
            self.note_unused();
            self.remove_unused().await?;
            if let Some(member) = &self.member {
                member.report(self.readiness());
            }
        }
    }

    /// Compares the inputs with the client's copy of the metadata, which the brokers keep current.
    async fn has_topic_changed(&mut self) -> Result<bool> {
        let layout = &self.board.layout;
        for input in &layout.plan.inputs {
            match existing(&self.client, &input.topic).await {
                Ok(found) if found.as_ref() != layout.topics.get(&input.topic) => return Ok(true),
                Err(error) if !error.is_retriable() => return Err(error),
                _ => {}
            }
        }
        Ok(false)
    }

    fn give_orders(&mut self) {
        self.claims.retain(|_, claim| claim.lease.state() == LeaseState::Held);
        let (layout, mut wanted) = (&self.board.layout, BTreeMap::new());
        let standbys = self.member.as_ref().map(LeaseHolder::standby_tasks).unwrap_or_default();
        let followed: BTreeSet<i32> = self.orders.iter().flat_map(|it| numbers(&it.borrow().tasks)).collect();
        let now = Instant::now();
        self.standby_since =
            standbys.iter().map(|it| (*it, self.standby_since.get(it).copied().unwrap_or(now))).collect();
        // A process that has left may only be restarting, and have the copy that this one is asked to make. Copying
        // would slow this one's tasks just while it takes over others.
        let may_copy = |id: TaskId, since: &Instant| {
            let has_copy =
                followed.contains(&id.number) || self.store_names(id).any(|it| self.unused.contains_key(&it));
            has_copy || self.claims.is_empty() || since.elapsed() >= layout.plan.settings.session_timeout
        };
        for id in layout.tasks() {
            let claims =
                layout.input_topics(id.stage).map(|topic| self.claims.get(&(topic.to_owned(), id.number)).cloned());
            let is_standby = layout.stores(id.stage).next().is_some()
                && self.standby_since.get(&id.number).is_some_and(|since| may_copy(id, since));
            if let Some(claims) = claims.collect::<Option<_>>().map(Claims).or(is_standby.then(Claims::default)) {
                wanted.insert(id, claims);
            }
        }
        let mut orders = vec![Orders::default(); self.orders.len()];
        // Owned numbers come first, so that they are spread evenly.
        let mut wanted: Vec<_> = wanted.into_iter().collect();
        wanted.sort_by_key(|(id, claims)| (!followed.contains(&id.number), !claims.is_owner(), id.number));
        for (id, claims) in wanted {
            let idlest = (0..orders.len()).min_by_key(|worker| numbers(&orders[*worker].tasks).len()).unwrap_or(0);
            orders[*self.worker_of.entry(id.number).or_insert(idlest)].tasks.insert(id, claims);
        }
        for (sender, orders) in self.orders.iter().zip(orders) {
            if *sender.borrow() != orders {
                sender.send_replace(orders);
            }
        }
    }

    fn store_names(&self, id: TaskId) -> impl Iterator<Item = String> {
        let plan = &self.board.layout.plan;
        let stores = self.board.layout.stores(id.stage).filter_map(|store| plan.operators[store].store.as_ref());
        stores.map(move |store| store_name(&plan.changelog_topic(store), id.number))
    }

    fn note_unused(&mut self) {
        let ordered: Vec<TaskId> =
            self.orders.iter().flat_map(|it| it.borrow().tasks.keys().copied().collect::<Vec<_>>()).collect();
        let posted: Vec<TaskId> = locked(&self.board.posts).keys().copied().collect();
        let used: BTreeSet<String> = ordered.into_iter().chain(posted).flat_map(|id| self.store_names(id)).collect();
        let (unused, now) = (self.stores.names().into_iter().filter(|name| !used.contains(name)), Instant::now());
        let mut known = std::mem::take(&mut self.unused);
        self.unused = unused.map(|name| known.remove_entry(&name).unwrap_or((name, now))).collect();
    }

    async fn remove_unused(&mut self) -> Result<()> {
        let Some((name, _)) = self.unused.iter().find(|(_, since)| since.elapsed() >= UNUSED_STATE_KEPT) else {
            return Ok(());
        };
        let (stores, name) = (self.stores.clone(), name.clone());
        tokio::task::spawn_blocking(move || stores.remove(&name)).await.unwrap_or(Ok(()))
    }

    /// Returns for each number of which this process has state how many records that lacks. The figures are rounded, so
    /// that they seldom change. Exactly [`READY_BELOW`] tells the coordinator of a copy whose lag is not known.
    fn readiness(&self) -> Vec<(i32, u64)> {
        let (layout, posts) = (&self.board.layout, locked(&self.board.posts));
        let of_number = |number| {
            let tasks = layout.stages.iter().enumerate().filter(|(_, stage)| number < stage.partitions);
            let tasks = tasks.map(|(stage, _)| TaskId { stage, number });
            let tasks: Vec<TaskId> = tasks.filter(|id| layout.stores(id.stage).next().is_some()).collect();
            let lag = |id: &TaskId| {
                let status = &posts.get(id)?.status;
                if status.state == TaskState::Running { Some(0) } else { status.lag }
            };
            let has_copy = |id: &TaskId| match posts.get(id) {
                Some(post) => post.status.state_bytes > 0,
                None => self.store_names(*id).any(|name| self.unused.contains_key(&name)),
            };
            match tasks.iter().map(lag).sum::<Option<u64>>() {
                Some(..READY_BELOW) => Some((number, 0)),
                Some(lag) => Some((number, lag.next_power_of_two())),
                None => tasks.iter().any(has_copy).then_some((number, READY_BELOW)),
            }
        };
        (0..layout.numbers()).filter_map(of_number).collect()
    }

    /// Lets the workers commit and end, and leaves the group. With `keeps_place`, the tasks wait for this process to
    /// return, for one session timeout.
    ///
    /// Once `hurry` is ready, the workers have a limited time. One that misses it may still use its stores, so the error
    /// for that must end the app.
    pub(super) async fn end(mut self, keeps_place: bool, hurry: impl Future<Output = ()>) -> Result<()> {
        for orders in &self.orders {
            orders.send_replace(Orders { tasks: BTreeMap::new(), is_last: true });
        }
        let (mut result, patience) = (Ok(()), self.board.layout.plan.settings.session_timeout + LEAVE_TIMEOUT);
        let mut too_late = std::pin::pin!(hurry.then(|()| tokio::time::sleep(patience)));
        while !self.ends.is_empty() {
            tokio::select! {
                Some(ended) = self.ends.next() => result = result.and(flatten(ended)),
                () = &mut too_late => {
                    let message = "the last commit has not ended in time, because of a slow step or a broker that is \
                                   away; its records are processed again at the next start";
                    result = Err(Error::new(ErrorKind::Cluster, message));
                    break;
                }
            }
        }
        self.orders.clear();
        self.claims.clear();
        locked(&self.board.posts).clear();
        let left = match self.member.take() {
            Some(member) if keeps_place => member.close(LEAVE_TIMEOUT).await,
            Some(member) => member.leave(LEAVE_TIMEOUT).await,
            None => Ok(()),
        };
        if let Err(error) = left {
            tracing::debug!(%error, "the process has not left its group");
        }
        result
    }
}

fn numbers(tasks: &BTreeMap<TaskId, Claims>) -> BTreeSet<i32> {
    tasks.keys().map(|id| id.number).collect()
}

fn flatten(ended: Result<Result<()>, oneshot::error::RecvError>) -> Result<()> {
    ended.unwrap_or_else(|_| Err(Error::new(ErrorKind::LocalState, "a worker has panicked outside of any step")))
}

/// Joins the app's group with the assignor `tasks`.
async fn join(client: &Client, layout: &Layout, instance: &str, readiness: Vec<(i32, u64)>) -> Result<LeaseHolder> {
    let plan = &layout.plan;
    let member = client.group(&plan.name).topics(plan.inputs.iter().map(|input| &input.topic)).instance_id(instance);
    let member = member.session_timeout(plan.settings.session_timeout);
    let member = member.assignor(Assignor::Tasks).standbys(plan.settings.standbys).readiness(readiness);
    Ok(member.join_for_leases().await?)
}
