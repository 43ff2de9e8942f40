//! Keeps one running index for each open replica of an indexed topic.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_archive::Env;
use flowstone_archive::env::blocking;
use flowstone_broker_node::partitions::open::{LocalReplica, OpenPartition, pause_between_looks};
use flowstone_coordination::config::topic::{TopicConfig, has_key_index};
use flowstone_keys::{Index, Parts, Settings, Stop, Topic, remove_files};
use flowstone_protocol::TopicPartition;
use flowstone_storage::{DataDir, Disk, LogConfig};
use tokio::task::{JoinError, JoinSet};

use crate::remote::Outside;
use crate::{Indexed, Keys};

/// Time for writing the tables when the broker stops. The rest of the shutdown's deadline is needed to close the logs.
/// An index whose table is not written reads that part of its log again.
const SAVING_MAX: Duration = Duration::from_secs(3);

/// The task that starts and stops the indexes.
pub(crate) struct Indexes {
    keys: Arc<Keys>,
    data_dir: Arc<DataDir>,
    disk: Arc<dyn Disk>,
    env: Arc<dyn Env>,
    /// The indexes' own tasks.
    tasks: JoinSet<TopicPartition>,
    /// Partitions whose index was stopped, and may still use its folder. Their next index waits.
    stopping: HashSet<TopicPartition>,
}

impl Indexes {
    pub(crate) fn new(keys: Arc<Keys>, data_dir: Arc<DataDir>, disk: Arc<dyn Disk>, env: Arc<dyn Env>) -> Self {
        Self { keys, data_dir, disk, env, tasks: JoinSet::new(), stopping: HashSet::new() }
    }

    /// Follows the metadata and the replicas until the broker stops.
    pub(crate) async fn run(mut self) {
        let (mut stops, keys) = (self.keys.node.stops.clone(), Arc::clone(&self.keys));
        tokio::select! {
            () = self.follow() => {}
            () = crate::placement::follow(&keys) => {}
            _ = stops.wait_for(|stops| *stops) => {}
        }
        let all = self.keys.all();
        all.iter().for_each(|indexed| indexed.index.stop(Stop::Save));
        if tokio::time::timeout(SAVING_MAX, self.join_all()).await.is_err() {
            all.iter().for_each(|indexed| indexed.index.stop(Stop::Leave));
            self.join_all().await;
        }
    }

    async fn join_all(&mut self) {
        while let Some(ended) = self.tasks.join_next().await {
            self.ended(ended);
        }
    }

    async fn follow(&mut self) {
        let node = Arc::clone(&self.keys.node);
        let (mut metadata, mut replicas) = (node.table.changes(), node.replicas.changes());
        let mut has_topics = self.reconcile();
        self.remove_leftovers().await;
        loop {
            tokio::select! {
                Ok(()) = metadata.changed() => {}
                Ok(()) = replicas.changed(), if has_topics => {}
                Some(ended) = self.tasks.join_next() => self.ended(ended),
                else => return,
            }
            while let Some(ended) = self.tasks.try_join_next() {
                self.ended(ended);
            }
            has_topics = self.reconcile();
            tokio::time::sleep(pause_between_looks(node.replicas.count())).await;
        }
    }

    /// Makes the indexes match the metadata and the open replicas. Returns whether the cluster has an indexed topic.
    fn reconcile(&mut self) -> bool {
        let (has_topics, mut wanted) = self.wanted();
        for indexed in self.keys.all() {
            let tp = indexed.partition.tp;
            match wanted.get(&tp) {
                Some((partition, topic)) if Arc::ptr_eq(partition, &indexed.partition) => {
                    indexed.index.set_topic(*topic);
                    wanted.remove(&tp);
                }
                _ => self.stop(&indexed),
            }
        }
        for (tp, (partition, topic)) in wanted {
            if !self.stopping.contains(&tp) {
                self.start(partition, topic);
            }
        }
        has_topics
    }

    /// Returns whether the cluster has an indexed topic, and the open replicas of such topics.
    fn wanted(&self) -> (bool, HashMap<TopicPartition, (Arc<OpenPartition>, Topic)>) {
        let node = &self.keys.node;
        let topics: Vec<_> = node.table.with(|table| {
            let indexed = table.topics().filter(|topic| has_key_index(&topic.overrides));
            indexed.map(|topic| (Arc::clone(topic), table.inherited(topic))).collect()
        });
        let mut wanted = HashMap::new();
        for (topic, inherited) in &topics {
            // The replicas of a topic with invalid settings are not opened.
            let Ok(config) = TopicConfig::resolve(inherited, &topic.overrides) else { continue };
            let partitions = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
            let shape =
                Topic { partitions, partitioner: config.partitioner, is_compacted: config.compaction.is_some() };
            for (tp, _) in topic.entries() {
                if let Some(LocalReplica::Open(partition)) = node.replicas.get(tp) {
                    wanted.insert(tp, (partition, shape));
                }
            }
        }
        (!topics.is_empty(), wanted)
    }

    fn start(&mut self, partition: Arc<OpenPartition>, topic: Topic) {
        let tp = partition.tp;
        let index = Index::new(Parts {
            partition: tp.partition,
            topic,
            settings: Settings { headroom_bytes: LogConfig::default().headroom_on(&*self.disk), ..Settings::default() },
            replica_dir: self.data_dir.replica_dir(tp).into(),
            disk: Arc::clone(&self.disk),
            env: Arc::clone(&self.env),
            budget: Arc::clone(&self.keys.budget),
            replica: Arc::new(partition.replica.clone()),
            remote: Arc::new(Outside { node: Arc::clone(&self.keys.node), tp }),
        });
        let run = index.run();
        self.tasks.spawn(async move {
            run.await;
            tp
        });
        self.keys.indexes.write().insert(tp, Arc::new(Indexed { partition, index, knows_losses_in: 0.into() }));
    }

    /// Stops an index whose replica is closed, or whose topic has lost its index.
    fn stop(&mut self, indexed: &Indexed) {
        let tp = indexed.partition.tp;
        let is_open = matches!(
            self.keys.node.replicas.get(tp),
            Some(LocalReplica::Open(partition)) if Arc::ptr_eq(&partition, &indexed.partition)
        );
        // A deleted topic leaves the metadata before its replicas close. It needs its index if it comes back.
        let is_turned_off = (self.keys.node.table)
            .with(|table| table.topic(tp.topic).is_some_and(|topic| !has_key_index(&topic.overrides)));
        indexed.index.stop(if is_open && is_turned_off { Stop::Remove } else { Stop::Leave });
        self.stopping.insert(tp);
        self.keys.counters.retire(&self.keys, indexed);
    }

    fn ended(&mut self, ended: Result<TopicPartition, JoinError>) {
        match ended {
            Ok(tp) => _ = self.stopping.remove(&tp),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => {}
        }
    }

    /// Removes the files of indexes that were turned off while this broker was down.
    async fn remove_leftovers(&self) {
        let open = self.keys.node.replicas.open().into_iter().map(|partition| partition.tp);
        let plain: Vec<_> = self.keys.node.table.with(|table| {
            open.filter(|tp| table.topic(tp.topic).is_some_and(|topic| !has_key_index(&topic.overrides))).collect()
        });
        let plain = plain.into_iter().filter(|tp| self.keys.indexed(*tp).is_none());
        let (disk, folders) =
            (Arc::clone(&self.disk), plain.map(|tp| self.data_dir.replica_dir(tp)).collect::<Vec<_>>());
        let remove = move || {
            for folder in folders {
                if let Err(error) = remove_files(&*disk, &folder) {
                    tracing::warn!(folder = %folder.display(), %error, "cannot remove a key index that is turned off");
                }
            }
        };
        blocking(&*self.env, remove).await;
    }
}
