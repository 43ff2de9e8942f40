//! Captures the group offsets, partitions and schemas that one broker leads, and writes them to its file of a backup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use flowstone_coordination::coordinator::StateMachine;
use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_coordination::partition_machine::MachineView;
use flowstone_coordination::schemas::table::SchemaTable;
use flowstone_protocol::{Error, ErrorCode, TopicPartition};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream;

use super::broker_file::{BrokerFile, GroupOffsets, SavedCut};
use super::calls::{Content, Entry, Response};
use super::cluster::{Cluster, Led, Timing};
use super::keys;
use super::progress::{Groups, Progress, state_of};
use crate::env::{Env, blocking, timeout};
use crate::store::Store;
use crate::{PartitionBackup, PartitionCut, Uploads, names};

/// Maximum number of cuts that are requested at once. It stays far below the size of a shard's inbox.
const CUTS_AT_ONCE: usize = 256;
/// Maximum number of partitions that confirm their leader and upload their tail at once.
const TAILS_AT_ONCE: usize = 64;

/// A partition's cut or why it has none; `None` if only the partition's end offset is needed.
type Cut = Option<Result<PartitionCut, Error>>;

/// What a broker has captured in memory.
#[derive(Default)]
pub(super) struct Captured {
    /// `None` until that step has run.
    pub(super) progress: Option<Progress>,
    pub(super) groups: Vec<(Led, Groups)>,
    pub(super) partitions: Vec<(Led, Cut)>,
}

pub(super) struct Saver {
    pub(super) store: Arc<dyn Store>,
    pub(super) env: Arc<dyn Env>,
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) uploads: Arc<Uploads>,
    pub(super) timing: Timing,
}

/// Returns whether a backup needs the topic's records.
pub(super) fn needs_records(table: &MetadataTable, topic: &Topic) -> bool {
    topic.had_local_limit || table.is_archived(topic)
}

/// Succeeds if a majority confirms that this broker still leads in the term of `led`.
pub(super) async fn still_leads(cluster: &dyn Cluster, led: &Led) -> Result<(), Error> {
    let is_same = cluster.confirm(led.tp).await? == led.term;
    if is_same { Ok(()) } else { Err(Error::new(ErrorCode::NotLeader, "its leader has changed")) }
}

pub(super) fn entry(led: &Led, content: Content, bytes: u64) -> Entry {
    let (replica, term) = (led.replica.get(), led.term.get());
    Entry { tp: Some(led.tp.into()), replica, term, content: content.into(), bytes }
}

impl Saver {
    /// Returns the times that suit the present speed of the cluster.
    pub(super) fn timing(&self) -> Timing {
        self.timing.prolonged(self.cluster.slowness())
    }

    /// Returns the partitions that this broker leads, sorted.
    pub(super) fn led(&self) -> Vec<Led> {
        let mut led = self.cluster.led();
        led.sort_unstable_by_key(|led| led.tp);
        led
    }

    /// Captures the groups' offsets, and the queues' states in the topics `queue_topics`.
    pub(super) async fn capture_progress(&self, queue_topics: BTreeSet<String>) -> Progress {
        let groups = self.capture_offsets().into_iter().map(|(led, groups)| ((led.tp, led.replica, led.term), groups));
        let mut progress = Progress { queue_topics, groups: groups.collect(), ..Progress::default() };
        let mut led = self.led();
        self.cluster.table().with(|table| {
            led.retain(|led| {
                let topic = table.topic(led.tp.topic).filter(|topic| !topic.internal);
                topic.is_some_and(|topic| needs_records(table, topic) && progress.queue_topics.contains(&topic.name))
            });
        });
        let mut requests = Vec::with_capacity(led.len());
        for led in led {
            requests.push(async move { (led.leader.committed_state().await, led) });
        }
        let mut states = stream::iter(requests).buffer_unordered(CUTS_AT_ONCE);
        let all = async {
            while let Some((cut, led)) = states.next().await {
                // Otherwise the partition misses the backup, when its cut is saved.
                if let Ok(cut) = cut {
                    progress.queues.insert((led.tp, led.replica, cut.state.term), state_of(&cut.checkpoint).queues);
                }
            }
        };
        timeout(&*self.env, self.timing().pause * 2, all).await;
        progress
    }

    pub(super) fn capture_offsets(&self) -> Vec<(Led, Groups)> {
        let captured = self.led().into_iter().filter_map(|led| {
            let MachineView::Groups(view) = &led.view else { return None };
            let groups = view.with(|table| {
                let names = table.groups().filter(|(_, group)| !group.offsets.is_empty()).map(|(name, _)| name);
                names.filter_map(|name| Some((Arc::clone(name), table.shared_group(name)?))).collect()
            });
            Some((led, groups))
        });
        captured.collect()
    }

    /// Takes the cuts of the archived partitions, and of those in `with_objects`. The others get no request at all.
    pub(super) async fn capture_partitions(&self, with_objects: &BTreeSet<TopicPartition>) -> Vec<(Led, Cut)> {
        let led = self.led();
        let wanted: Vec<(Led, bool)> = self.cluster.table().with(|table| {
            let of_users = led.into_iter().filter_map(|led| {
                let topic = table.topic(led.tp.topic).filter(|topic| !topic.internal)?;
                let needs_cut = needs_records(table, topic) || with_objects.contains(&led.tp);
                Some((led, needs_cut))
            });
            of_users.collect()
        });
        let mut captured = Vec::with_capacity(wanted.len());
        let mut cutting = Vec::new();
        for (led, needs_cut) in wanted {
            if needs_cut { cutting.push(self.cut(led)) } else { captured.push((led, None)) }
        }
        let mut cuts = stream::iter(cutting).buffer_unordered(CUTS_AT_ONCE);
        let all = async {
            while let Some(cut) = cuts.next().await {
                captured.push(cut);
            }
        };
        timeout(&*self.env, self.timing().pause * 2, all).await;
        captured
    }

    async fn cut(&self, led: Led) -> (Led, Cut) {
        let cut = self.uploads.cut(&led.leader).await;
        (led, Some(cut))
    }

    /// Returns the schema registry, if this broker is its confirmed leader. All brokers have taken their cuts by now, so
    /// it has every schema that their records name.
    async fn capture_schemas(&self) -> Option<(Led, SchemaTable)> {
        let (led, view) = self.cluster.led().into_iter().find_map(|led| {
            let MachineView::Schemas(view) = led.view.clone() else { return None };
            Some((led, view))
        })?;
        timeout(&*self.env, self.timing().call, still_leads(&*self.cluster, &led)).await?.ok()?;
        // Only now has the leader applied all that was committed before the cuts.
        Some((led, view.with(SchemaTable::clone)))
    }

    /// Confirms the leaders, uploads the tails, and writes the broker's file. Leaves out the partitions for which that
    /// fails. Counts the partitions in `done`.
    pub(super) async fn save(&self, backup: BackupId, captured: Captured, done: &AtomicU32) -> Result<Response, Error> {
        self.cluster.check_store()?;
        let Captured { mut progress, mut groups, partitions } = captured;
        if let Some(progress) = &mut progress {
            let rewind = |(led, groups): (Led, Groups)| {
                progress.rewind_groups((led.tp, led.replica, led.term), groups).map(|groups| (led, groups))
            };
            groups = groups.into_iter().filter_map(rewind).collect();
        }
        let mut saved = Saved { backup, progress, file: BrokerFile::default(), response: Response::default() };
        let confirmations =
            groups.iter().map(|(led, _)| timeout(&*self.env, self.timing().call, still_leads(&*self.cluster, led)));
        let confirmed = join_all(confirmations).await.into_iter().map(|leads| leads == Some(Ok(())));
        let coordinators: Vec<(Led, Groups)> =
            groups.into_iter().zip(confirmed).filter_map(|(it, leads)| leads.then_some(it)).collect();
        saved.response.entries.extend(coordinators.iter().map(|(led, _)| entry(led, Content::Whole, 0)));
        let schemas = self.capture_schemas().await;
        saved.response.entries.extend(schemas.iter().map(|(led, _)| entry(led, Content::Whole, 0)));

        let tails = self.save_partitions(partitions, &mut saved, done);
        if timeout(&*self.env, self.timing.part, tails).await.is_none() {
            saved.fail(format!("the newest records were not uploaded within {:?}", self.timing.part));
        }

        let Saved { mut file, response, .. } = saved;
        let encode = move || {
            file.groups = coordinators.into_iter().map(|(led, groups)| (led.tp, offsets_of(groups))).collect();
            file.schemas.extend(schemas.map(|(led, table)| (led.tp, table.checkpoint())));
            file.encode()
        };
        let file = blocking(&*self.env, encode).await;
        self.store.put(&keys::broker(backup, self.cluster.me()), vec![file]).await?;
        let total = done.load(Ordering::Relaxed);
        Ok(Response { is_saved: true, done: total, total, ..response })
    }

    async fn save_partitions(&self, partitions: Vec<(Led, Cut)>, saved: &mut Saved, done: &AtomicU32) {
        let mut tails = Vec::new();
        for (led, cut) in partitions {
            match cut {
                Some(Ok(cut)) => {
                    tails.push(async move { (led, cut.finish().await) });
                    continue;
                }
                Some(Err(error)) => saved.fail(error.message),
                None => saved.add_end(&led),
            }
            done.fetch_add(1, Ordering::Relaxed);
        }
        let mut tails = stream::iter(tails).buffer_unordered(TAILS_AT_ONCE);
        while let Some((led, finished)) = tails.next().await {
            match finished {
                Ok(partition) => {
                    let topic = self.cluster.table().with(|table| Some(table.topic(led.tp.topic)?.name.clone()));
                    saved.add(led, topic.as_deref(), partition);
                }
                Err(error) => saved.fail(error.message),
            }
            done.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// A broker's file while it is being filled, and what the controller learns of it.
struct Saved {
    backup: BackupId,
    progress: Option<Progress>,
    file: BrokerFile,
    response: Response,
}

impl Saved {
    fn add_end(&mut self, led: &Led) {
        let cut = SavedCut { backup: self.backup, term: led.term, end: led.high_watermark, checkpoint: None };
        self.file.cuts.insert(led.tp, cut);
        self.response.entries.push(entry(led, Content::End, 0));
    }

    fn add(&mut self, led: Led, topic: Option<&str>, partition: PartitionBackup) {
        let PartitionBackup { term, mut checkpoint, is_archived, mut is_whole, noted } = partition;
        if is_whole
            && let Some(progress) = &mut self.progress
            && !progress.rewind_queues((led.tp, led.replica, term), topic, &mut checkpoint)
        {
            is_whole = false;
            self.fail(
                "a partition of a queue had another leader when the backup began, or answered too late".to_owned(),
            );
        }
        let (end, led) = (checkpoint.end_offset_at_applied, Led { term, ..led });
        self.file.noted.extend(noted);
        if is_whole {
            self.response.entries.push(entry(&led, Content::Whole, checkpoint.catalog.bytes()));
        } else {
            self.file.noted.extend(checkpoint.catalog.objects().iter().map(|object| names::object(&object.name)));
            self.response.entries.push(entry(&led, Content::Names, 0));
            if is_archived {
                self.fail("a partition's uploads are far behind".to_owned());
            }
        }
        let checkpoint = is_whole.then(|| Arc::new(checkpoint));
        self.file.cuts.insert(led.tp, SavedCut { backup: self.backup, term, end, checkpoint });
    }

    fn fail(&mut self, why: String) {
        if self.response.failure.is_empty() {
            self.response.failure = why;
        }
    }
}

fn offsets_of(groups: Groups) -> Vec<GroupOffsets> {
    let offsets = groups.into_iter().map(|(name, group)| {
        let mut offsets: Vec<_> = group.offsets.iter().map(|(tp, offset)| (*tp, offset.clone())).collect();
        offsets.sort_unstable_by_key(|(tp, _)| *tp);
        GroupOffsets { group: name.to_string(), offsets }
    });
    offsets.collect()
}
