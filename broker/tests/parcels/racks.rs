//! [`Racks`]: three brokers in three racks that share a bucket. Broker 1 leads all partitions of the tests.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::{AlterTopic, Client};
use flowstone_test_support::until_within;
use flowstone_test_worlds::single::get;
use tempfile::TempDir;

use crate::archive::support::{Fault, FaultyStore, client, configure, create, files_below};
use crate::parcels::pump::Pump;
use crate::parcels::world::{LEADERS_STAY, NOBODY_DIES, PATIENCE, Topic, World, until};

pub(crate) const BUCKET: (&str, &str) = ("flowstone.replication", "bucket");
/// `parcels.deadline`, unless a test changes it. No parcel is late, however slow the machine is.
pub(crate) const LONG: Duration = Duration::from_secs(60);
pub(crate) const ALL: [i32; 3] = [1, 2, 3];

pub(crate) struct Racks {
    pub(crate) world: World,
    /// Each broker's own way to the bucket.
    pub(crate) stores: BTreeMap<i32, Arc<FaultyStore>>,
    pub(crate) bucket: TempDir,
}

impl Racks {
    /// Prepares the brokers, without starting them.
    pub(crate) async fn places() -> Self {
        let bucket = tempfile::tempdir().expect("a temporary folder");
        let mut racks = Self { world: World::places(3).await, stores: BTreeMap::new(), bucket };
        for (id, rack) in ALL.into_iter().zip(["a", "b", "c"]) {
            racks.equip(id, rack);
        }
        racks
    }

    /// Gives a broker its rack and the bucket, from its next start.
    pub(crate) fn equip(&mut self, id: i32, rack: &str) {
        let (store, url) = (FaultyStore::new(self.bucket.path()), self.bucket.path().to_string_lossy());
        let own = [("node.rack", rack), ("parcels.url", &url), ("cluster.internal_partitions", "1")];
        for (key, value) in own.into_iter().chain([NOBODY_DIES, LEADERS_STAY]) {
            self.world.set(id, key, value);
        }
        self.world.parcel_stores.insert(id, Arc::clone(&store) as _);
        self.stores.insert(id, store);
    }

    /// Takes the section `[parcels]` from a broker, from its next start.
    pub(crate) fn unequip(&mut self, id: i32) {
        self.world.places.get_mut(&id).expect("a place").sets.retain(|(key, _)| key != "parcels.url");
        self.world.parcel_stores.remove(&id);
    }

    /// Starts the brokers that are prepared.
    pub(crate) async fn started(mut self) -> Self {
        self.world.start_all(&ALL).await;
        self.set_deadline(LONG).await;
        self
    }

    /// Starts a cluster and a [`Pump`], and waits until its batches travel in parcels.
    pub(crate) async fn at_work() -> (Self, Pump) {
        let racks = Self::places().await.started().await;
        let pump = racks.pump().await;
        racks.carries("load").await;
        (racks, pump)
    }

    /// Creates the topic `load`, and writes to it.
    pub(crate) async fn pump(&self) -> Pump {
        Pump::start(&self.world, self.topic("load", &[]).await, None)
    }

    /// Creates a topic with one partition that asks for parcels.
    pub(crate) async fn topic(&self, name: &str, settings: &[(&str, &str)]) -> Topic {
        let topic = create(&self.world, name, 1, &[&[BUCKET], settings].concat()).await.expect("created");
        self.world.hand_over(name, 0, 1).await;
        self.world.healthy().await;
        // A producer with `acks=0` would lose the batches that it sends to the previous leader.
        for id in ALL {
            until_within(PATIENCE, "the new leader", async || self.world.leader(id, name, 0).await == 1).await;
        }
        topic
    }

    pub(crate) async fn client(&self) -> Client {
        client(&self.world).await
    }

    pub(crate) async fn set_replication(&self, topic: &str, value: &str) {
        self.client().await.admin().alter_topic(AlterTopic::new(topic).set(BUCKET.0, value)).await.expect("changed");
    }

    /// Sets `parcels.deadline`, and `parcels.gather` to 200 ms.
    pub(crate) async fn set_deadline(&self, deadline: Duration) {
        let deadline = format!("{}ms", deadline.as_millis());
        configure(&self.world, &[("parcels.gather", "200ms"), ("parcels.deadline", &deadline)]).await;
    }

    /// Makes a broker's requests of one kind hang, such as `put`. Returns once one does.
    pub(crate) async fn hang(&self, broker: i32, kind: &str) {
        let (store, kind) = (&self.stores[&broker], format!(" {kind}"));
        store.strike(Fault::Hang, &kind);
        let before = store.requests(&kind).len();
        until_within(PATIENCE, "a request that hangs", async || store.requests(&kind).len() > before).await;
    }

    pub(crate) fn files(&self) -> Vec<PathBuf> {
        files_below(self.bucket.path())
    }

    /// Returns the bytes of a topic that followers have taken from parcels.
    pub(crate) async fn carried(&self, topic: &str) -> u64 {
        carried(&self.client().await, topic).await
    }

    /// Waits until a follower takes more bytes of a topic from a parcel.
    pub(crate) async fn carries(&self, topic: &str) {
        self.until_carried(topic, async |_| ()).await;
    }

    /// Calls `write` with 0, 1 and so on, until one of its batches has travelled in a parcel. Returns the number of
    /// calls. A broker does not gather while the machine is too busy for the [`Pump`], so one call may not suffice.
    pub(crate) async fn until_carried(&self, topic: &str, mut write: impl AsyncFnMut(usize)) -> usize {
        let client = self.client().await;
        let (before, mut calls) = (carried(&client, topic).await, 0);
        until_within(PATIENCE, "a batch in a parcel", async || {
            write(calls).await;
            calls += 1;
            let now = traffic(&client, topic).await;
            if now.parcel_bytes > before { Ok(()) } else { Err(format!("{now:?}")) }
        })
        .await;
        calls
    }

    /// Like [`Self::until_carried`], for batches that are too small for a parcel of their own.
    ///
    /// On a busy machine, a stall can cause an election. Leaderships do not return here, and a pump ends at its first
    /// refusal. So this gives broker 1 both topics again, and replaces the pump.
    pub(crate) async fn until_carried_beside(
        &self,
        pump: &mut Pump,
        topic: &str,
        mut write: impl AsyncFnMut(usize),
    ) -> usize {
        self.until_carried(topic, async |number| {
            for name in [pump.topic.name.as_str(), topic] {
                if self.world.leader(1, name, 0).await != 1 {
                    self.world.hand_over(name, 0, 1).await;
                }
            }
            if pump.was_refused() {
                *pump = Pump::start(&self.world, pump.topic.clone(), None);
            }
            write(number).await;
        })
        .await
    }

    /// Returns the bytes that broker 1 has sent directly for a reason.
    pub(crate) async fn direct(&self, reason: &str) -> u64 {
        self.metric(1, &format!("parcel_direct_bytes_total{{reason=\"{reason}\"}}")).await
    }

    /// Waits until broker 1 has sent any bytes directly for a reason.
    pub(crate) async fn goes_directly(&self, reason: &str) {
        until_within(PATIENCE, reason, async || self.direct(reason).await > 0).await;
    }

    /// Returns a broker's memory for its `own` or for `loaded` parcels.
    pub(crate) async fn memory(&self, broker: i32, kind: &str) -> u64 {
        self.metric(broker, &format!("parcel_memory_bytes{{kind=\"{kind}\"}}")).await
    }

    /// Returns the value of a series, or 0. `name` has no prefix, and includes the labels.
    pub(crate) async fn metric(&self, broker: i32, name: &str) -> u64 {
        let ((_, text), start) =
            (get(self.world.running[&broker].admin_addr, "/metrics").await, format!("flowstone_{name} "));
        text.lines().find_map(|line| line.strip_prefix(&start)).map_or(0, |value| value.parse().expect("a number"))
    }

    /// Waits until the health has a note of this kind, and returns its text.
    pub(crate) async fn note(&self, kind: &str) -> String {
        until(kind, async || {
            let notes = self.world.any().health().await.map_err(|error| error.to_string())?.notes;
            notes.iter().find(|note| note.kind == kind).map(|note| note.what.clone()).ok_or(format!("{notes:?}"))
        })
        .await
    }

    /// Waits until the health has no note about parcels.
    pub(crate) async fn no_note(&self) {
        until("a health without notes", async || {
            let notes = self.world.any().health().await.map_err(|error| error.to_string())?.notes;
            notes.iter().find(|note| note.kind.starts_with("parcels")).map_or(Ok(()), |note| Err(note.what.clone()))
        })
        .await;
    }

    /// Returns the values of a topic, and expects the same on all three brokers.
    pub(crate) async fn copies(&self, topic: &Topic) -> Vec<String> {
        let values = self.world.values(topic, 0).await;
        for id in ALL {
            assert_eq!(self.world.copy(id, topic, 0).await, values, "at broker {id}");
        }
        values
    }
}

pub(crate) async fn traffic(client: &Client, topic: &str) -> flowstone_client::usage::TopicRackTraffic {
    let traffic = client.admin().sum_rack_traffic(Duration::from_secs(7200)).await.expect("an answer");
    traffic.topics.into_iter().find(|it| it.topic.as_deref() == Some(topic)).unwrap_or_default()
}

async fn carried(client: &Client, topic: &str) -> u64 {
    traffic(client, topic).await.parcel_bytes
}
