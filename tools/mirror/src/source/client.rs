//! Chooses the broker for each question to the source, and keeps unused connections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use flowstone_client::Client;
use flowstone_protocol::Offset;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout};

use super::answers::{
    Bound, Broker, Cluster, ErrorKind, Group, Groups, Partition, Result, Setting, SourceError, Topic,
};
use super::link::Link;
use super::settings::SourceSettings;

/// Time that a broker gets to send the metadata before the next one is asked as well.
const HEAD_START: Duration = Duration::from_secs(2);
/// Time after which the next broker is asked for the metadata. A broker that is cut off from its cluster may go on
/// answering with old metadata.
const TURN: Duration = Duration::from_secs(30);
/// Time after which an unused connection is closed. Brokers and firewalls close theirs later.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// Maximum number of unused connections. Further ones are closed.
const IDLE_LINKS_MAX: usize = 256;

/// A client of the source. Its clones share their connections.
#[derive(Clone, Debug)]
pub struct Source {
    pub(super) settings: Arc<SourceSettings>,
    /// Locked only briefly, and never across an `await`.
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// Unused connections, each with the time of its last call.
    idle: Vec<(Link, Instant)>,
    /// Addresses of the brokers in the latest metadata.
    known: Vec<Arc<str>>,
    /// Address of the broker that sent the latest metadata, and the time since which it is the one to ask.
    informant: Option<(Arc<str>, Instant)>,
    /// Whether the cluster with this id is Flowstone.
    pub(super) is_flowstone: Option<(Arc<str>, bool)>,
    /// The client of a Flowstone source's client ports, with a hash of the token that it logs in with.
    pub(super) client: Option<(Client, u64)>,
}

impl Source {
    /// Creates a client. It connects when a call needs to.
    pub fn new(settings: SourceSettings) -> Source {
        Source { settings: Arc::new(settings), state: Arc::default() }
    }

    /// Returns the brokers, and the topics that `wanted` accepts and the user may describe. Internal topics are left out.
    pub async fn cluster(&self, wanted: &(dyn Fn(&str) -> bool + Sync)) -> Result<Cluster> {
        let mut addresses = self.informants().into_iter();
        let mut asked = FuturesUnordered::new();
        let mut failure = None::<SourceError>;
        loop {
            if let Some(address) = addresses.next() {
                asked.push(self.cluster_at(address, wanted));
            }
            match timeout(HEAD_START, asked.next()).await {
                Ok(Some(Ok(cluster))) => return Ok(cluster),
                // A broker's refusal says more than the silence of another.
                Ok(Some(Err(error))) if failure.as_ref().is_none_or(|first| first.kind == ErrorKind::Unreachable) => {
                    failure = Some(error);
                }
                Ok(Some(Err(_))) | Err(_) => {}
                Ok(None) => return Err(failure.expect("the settings have an address")),
            }
        }
    }

    /// Returns the settings of each topic, with Kafka's names and units. Sensitive ones are left out.
    pub async fn settings(&self, cluster: &Cluster, topics: &[&Topic]) -> Result<Vec<Result<Vec<Setting>>>> {
        let mut link = self.borrow(&self.informant(), Some(&cluster.id)).await?;
        let settings = link.settings(topics).await;
        self.put_back(link);
        settings
    }

    /// Checks that the topics `names`, which `cluster` lacks, do not exist.
    ///
    /// # Errors
    /// If the user may not describe one of them, or if one exists after all.
    pub async fn confirm_gone(&self, cluster: &Cluster, names: BTreeSet<&str>) -> Result<()> {
        let address = self.informant();
        let mut link = self.borrow(&address, Some(&cluster.id)).await?;
        let ids = link.ids(names.clone()).await;
        self.put_back(link);
        let ids = ids?;
        names.into_iter().try_for_each(|name| match ids.get(name) {
            Some(Ok(_)) => Err(SourceError::at(ErrorKind::Outdated, &address, format!("has not listed `{name}`"))),
            Some(Err(code)) => {
                let error = SourceError::refused(&address, *code, format!("describe `{name}`"), "Read");
                if error.kind == ErrorKind::TopicGone { Ok(()) } else { Err(error) }
            }
            None => Ok(()),
        })
    }

    /// Returns the address of the broker that sent the latest metadata.
    pub(super) fn informant(&self) -> Arc<str> {
        let address = self.state().informant.as_ref().map(|(address, _)| address.clone());
        address.unwrap_or_else(|| self.settings.bootstrap[0].clone())
    }

    /// Asks the leaders for an offset of each partition, all at once.
    pub async fn offsets(&self, partitions: &[&Partition], bound: Bound) -> Vec<Result<Offset>> {
        let mut offsets: Vec<_> = partitions.iter().map(|partition| Err(SourceError::no_leader(partition))).collect();
        let mut places = BTreeMap::<&Broker, Vec<usize>>::new();
        for (place, partition) in partitions.iter().enumerate() {
            if let Some(leader) = &partition.leader {
                places.entry(leader).or_default().push(place);
            }
        }
        let asked: Vec<_> =
            places.iter().map(|(leader, places)| self.offsets_at(leader, partitions, places, bound)).collect();
        for (places, answer) in places.values().zip(join_all(asked).await) {
            let answer = answer.unwrap_or_else(|error| vec![Err(error); places.len()]);
            for (place, offset) in places.iter().zip(answer) {
                offsets[*place] = offset;
            }
        }
        offsets
    }

    /// Returns the groups that `wanted` accepts and that have offsets, sorted by name.
    ///
    /// # Errors
    /// If any broker or group does not answer. With `stable`, also while a transaction has offsets of a group pending.
    pub async fn groups(
        &self,
        cluster: &Cluster,
        wanted: &(dyn Fn(&str) -> bool + Sync),
        stable: bool,
    ) -> Result<Vec<Group>> {
        let Groups { read, unread } = self.readable_groups(cluster, wanted, stable).await;
        unread.into_iter().find(|unread| unread.concerns(&|_| true)).map_or(Ok(read), |unread| Err(unread.error))
    }

    /// Like [`Self::groups`], but returns the groups that could be read beside the failures.
    pub async fn readable_groups(
        &self,
        cluster: &Cluster,
        wanted: &(dyn Fn(&str) -> bool + Sync),
        stable: bool,
    ) -> Groups {
        let asked: Vec<_> = cluster.brokers.iter().map(|broker| self.groups_at(broker, wanted, stable)).collect();
        let mut groups = Groups::default();
        for answer in join_all(asked).await {
            let Groups { read, unread } = answer.unwrap_or_else(Groups::failed);
            groups.read.extend(read);
            groups.unread.extend(unread);
        }
        groups.read.sort_by(|a, b| a.name.cmp(&b.name));
        // A group whose coordinator has just changed may be listed twice.
        groups.read.dedup_by(|a, b| a.name == b.name);
        groups
    }

    /// Opens a connection for the caller alone, and checks that it leads to the broker's cluster.
    pub async fn connect(&self, broker: &Broker) -> Result<Link> {
        Link::open(&self.settings, &broker.address, Some(&broker.cluster)).await
    }

    async fn cluster_at(&self, address: Arc<str>, wanted: &(dyn Fn(&str) -> bool + Sync)) -> Result<Cluster> {
        let mut link = self.borrow(&address, None).await?;
        let cluster = link.cluster(wanted).await;
        self.put_back(link);
        let cluster = cluster?;
        let mut state = self.state();
        state.known = cluster.brokers.iter().map(|broker| broker.address.clone()).collect();
        if state.informant.as_ref().is_none_or(|(before, since)| *before != address || since.elapsed() > TURN) {
            state.informant = Some((address, Instant::now()));
        }
        Ok(cluster)
    }

    async fn offsets_at(
        &self,
        leader: &Broker,
        partitions: &[&Partition],
        places: &[usize],
        bound: Bound,
    ) -> Result<Vec<Result<Offset>>> {
        let own: Vec<&Partition> = places.iter().map(|place| partitions[*place]).collect();
        let mut link = self.borrow(&leader.address, Some(&leader.cluster)).await?;
        let offsets = link.offsets(&own, bound).await;
        self.put_back(link);
        offsets
    }

    async fn groups_at(&self, broker: &Broker, wanted: &(dyn Fn(&str) -> bool + Sync), stable: bool) -> Result<Groups> {
        let mut link = self.borrow(&broker.address, Some(&broker.cluster)).await?;
        let groups = link.groups(wanted, stable).await;
        self.put_back(link);
        groups
    }

    /// Returns the addresses to ask for metadata, in order.
    fn informants(&self) -> Vec<Arc<str>> {
        let state = self.state();
        let mut addresses = self.settings.bootstrap.clone();
        addresses.extend(state.known.iter().filter(|known| !self.settings.bootstrap.contains(known)).cloned());
        if let Some((last, since)) = &state.informant
            && let Some(place) = addresses.iter().position(|address| address == last)
        {
            addresses.rotate_left(place + usize::from(since.elapsed() > TURN));
        }
        addresses
    }

    /// Returns an unused connection to `address`, or else a new one.
    pub(super) async fn borrow(&self, address: &Arc<str>, cluster: Option<&str>) -> Result<Link> {
        let idle = {
            let idle = &mut self.state().idle;
            idle.retain(|(_, since)| since.elapsed() < IDLE_TIME_MAX);
            let fits = |link: &Link| link.address() == address && cluster.is_none_or(|id| *link.cluster == *id);
            idle.iter().rposition(|(link, _)| fits(link)).map(|place| idle.remove(place).0)
        };
        match idle {
            Some(link) => Ok(link),
            None => Link::open(&self.settings, address, cluster).await,
        }
    }

    pub(super) fn put_back(&self, link: Link) {
        let idle = &mut self.state().idle;
        if link.is_broken() {
            // The other connections to this broker have most likely failed too.
            idle.retain(|(other, _)| other.address() != link.address());
        } else if idle.len() < IDLE_LINKS_MAX {
            idle.push((link, Instant::now()));
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
