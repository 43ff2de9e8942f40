//! Carries out a copier's requests to the destination, except for appends and reads.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::mirror::Copying;
use flowstone_client::{AlterTopic, Client, ClientBuilder, ConfigSource};
use flowstone_coordination::config::cluster::TOPIC;
use flowstone_coordination::config::topic::{KEY_INDEX, topic_key};
use flowstone_inventory::SettingGroup;
use flowstone_protocol::{BrokerId, Error, ErrorCode, ErrorKind, pb};
use tokio::sync::{OnceCell, Semaphore};

use super::{LOG_TARGET, queue_copies};
use crate::file::MirrorFile;
use crate::follow::topic_settings::MIN_INSYNC;
use crate::requests::{Answer, Destination, Request};

/// Most topics that one call promotes or freezes.
pub const TOPICS_PER_CALL_MAX: usize = 1000;
/// Most creations of topics that run at the same time. The destination commits them together, and looks at its replicas
/// once for all of them. Each is an open call, of which a connection has 256 by default.
const CREATIONS_MAX: usize = 64;
/// Most other changes that run at the same time. The others wait.
const CHANGES_MAX: usize = 16;
/// Time after which a silent connection counts as broken. On a slow link, a ping waits behind the batches.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub(super) struct DestinationCalls {
    mirror: String,
    everything: bool,
    builder: ClientBuilder,
    client: OnceCell<Client>,
    creations: Semaphore,
    changes: Semaphore,
}

impl DestinationCalls {
    pub(super) fn new(file: &MirrorFile, timeout: Duration) -> Self {
        let builder = file.to.client().client_id("flowstone-mirror");
        Self {
            mirror: file.name.clone(),
            everything: file.everything,
            builder: builder.request_timeout(timeout).keep_alive_timeout(KEEP_ALIVE_TIMEOUT),
            client: OnceCell::new(),
            creations: Semaphore::new(CREATIONS_MAX),
            changes: Semaphore::new(CHANGES_MAX),
        }
    }

    pub(super) async fn client(&self) -> flowstone_client::Result<&Client> {
        self.client.get_or_try_init(|| self.builder.clone().connect()).await
    }

    pub(super) async fn copying(&self) -> flowstone_client::Result<Copying> {
        Ok(self.client().await?.mirrors().copying())
    }

    /// Returns the leaders of a topic's partitions, as far as they are known without a call.
    pub(super) fn known_leaders(&self, topic: &str) -> Vec<Option<BrokerId>> {
        self.client.get().map(|client| client.mirrors().copying().known_leaders(topic)).unwrap_or_default()
    }

    pub(super) async fn ask(&self, request: Request) -> Answer {
        match request {
            Request::Mirror => Answer::Mirror(self.list().await.map_err(|error| {
                let mut error = plain(error);
                if !self.client.initialized()
                    && !matches!(error.code, ErrorCode::Unauthenticated | ErrorCode::PermissionDenied)
                {
                    error
                        .message
                        .push_str(" (`to.server` must be a broker's `listen.client`, not its Kafka or HTTP port)");
                }
                error
            })),
            Request::CopyOffsets(request) => {
                let _turn = self.changes.acquire().await;
                Answer::OffsetsCopied(async { self.copying().await?.copy_offsets(request).await }.await.map_err(plain))
            }
            Request::CopyQueue(request) => {
                let _turn = self.changes.acquire().await;
                let copied = async { queue_copies::copy(&self.copying().await?, request).await };
                Answer::QueueCopied(copied.await.map_err(plain))
            }
            Request::Report(request) => {
                Answer::Reported(async { self.copying().await?.report(request).await }.await.map_err(plain))
            }
            change => {
                let turns = if matches!(change, Request::Create(_)) { &self.creations } else { &self.changes };
                let _turn = turns.acquire().await;
                Answer::Done(self.change(change).await.map_err(plain))
            }
        }
    }

    async fn list(&self) -> flowstone_client::Result<Destination> {
        let request = pb::ListMirrorsRequest { name: self.mirror.clone(), with_partitions: true };
        let listed = self.copying().await?.list(request).await?;
        Ok(Destination { cluster_id: self.client().await?.cluster_id(), listed })
    }

    async fn change(&self, request: Request) -> flowstone_client::Result<()> {
        let admin = self.client().await?.admin();
        let copying = self.copying().await?;
        match request {
            Request::Create(request) => copying.create_topic(request).await.map(drop),
            Request::ChangeSource(request) => copying.change_source(request).await.map(drop),
            Request::End(request) => {
                let client = self.client().await?;
                end_mirror(client, &request.mirror, &request.topics, request.validate_only).await
            }
            Request::Trim { topic, partition, offset } => {
                admin.trim_as_copier(&self.mirror, &topic, partition.get(), offset.get()).await.map(drop)
            }
            Request::Alter { topic, partitions, settings } => self.alter(&topic, partitions, settings).await,
            other => unreachable!("{other:?} is no change at the destination"),
        }
    }

    async fn alter(
        &self,
        topic: &str,
        partitions: i32,
        mut settings: Vec<(String, Option<String>)>,
    ) -> flowstone_client::Result<()> {
        let admin = self.client().await?.admin();
        let described = admin.describe_topic(topic).await?;
        // The name may belong to another topic by now, or the topic may be promoted.
        let origin = described.mirror.as_ref();
        let is_still_copied =
            origin.is_some_and(|origin| origin.mirror == self.mirror && origin.promoted_at_ms.is_none());
        if !is_still_copied {
            return Ok(());
        }
        if self.everything {
            match admin.cluster_config().await {
                // A missing role must not hold back new partitions.
                Err(error) if error.code() == flowstone_client::ErrorCode::PermissionDenied => {}
                defaults => {
                    defaults?.iter().for_each(|default| outweigh_default(&mut settings, &default.key, &default.value))
                }
            }
        }
        if let Some((_, Some(wanted))) = settings.iter_mut().find(|(key, _)| key == MIN_INSYNC)
            && let Ok(count) = wanted.parse()
        {
            // No write waits for more than a majority, and the destination may have fewer replicas.
            *wanted = (described.replication_factor / 2 + 1).min(count).to_string();
        }
        let own = described.configs.into_iter().filter(|setting| setting.source == ConfigSource::Topic);
        let mut own: BTreeMap<_, _> = own.map(|setting| (setting.key, setting.value)).collect();
        // A call of its own, so that a refused setting does not hold the partitions back.
        if described.partitions.len() < partitions as usize {
            // An indexed topic takes no partitions. The next call sets its index again.
            let change = AlterTopic::new(topic).by_copier_of(&self.mirror).partitions(partitions);
            admin.alter_topic(if own.remove(KEY_INDEX).is_some() { change.unset(KEY_INDEX) } else { change }).await?;
        }
        settings.retain(|(key, value)| own.get(key) != value.as_ref());
        self.set(topic, described.protected, &settings, &own).await
    }

    /// Sets or unsets the `different` settings of a mirror topic, whose settings are `own`.
    async fn set(
        &self,
        topic: &str,
        is_protected: bool,
        different: &[(String, Option<String>)],
        own: &BTreeMap<String, String>,
    ) -> flowstone_client::Result<()> {
        if different.is_empty() {
            return Ok(());
        }
        let admin = self.client().await?.admin();
        // The copier's mark would pass a protection, and a shorter retention may be a mistake at the source.
        let change = AlterTopic::new(topic);
        let change = if is_protected { change } else { change.by_copier_of(&self.mirror) };
        let change = different.iter().fold(change, |change, (key, value)| match value {
            Some(value) => change.set(key, value),
            None => change.unset(key),
        });
        admin.alter_topic(change).await?;
        for (key, value) in different {
            let [from, to] = [own.get(key), value.as_ref()].map(|value| value.map_or("the default", String::as_str));
            tracing::info!(target: LOG_TARGET, mirror = self.mirror, "changed `{key}` of {topic} from {from} to {to}");
        }
        Ok(())
    }
}

/// Sets a topic's setting to the usual value, which its source has, if the destination's cluster has another default.
fn outweigh_default(settings: &mut [(String, Option<String>)], cluster_key: &str, value: &str) {
    let Some(key) = cluster_key.strip_prefix(TOPIC).and_then(topic_key) else { return };
    // A retention is unset only if the mirror has its own.
    if key.default != value && SettingGroup::of(key.name) != Some(SettingGroup::Keeping) {
        for (_, wanted) in settings.iter_mut().filter(|(name, _)| name == key.name) {
            wanted.get_or_insert_with(|| key.default.to_owned());
        }
    }
}

/// Promotes any number of topics. If it fails with more than [`TOPICS_PER_CALL_MAX`], some of them may be promoted.
///
/// # Errors
/// As [`Mirrors::end`](flowstone_client::mirror::Mirrors::end).
pub async fn end_mirror(
    client: &Client,
    mirror: &str,
    topics: &[String],
    dry_run: bool,
) -> flowstone_client::Result<()> {
    for topics in topics.chunks(TOPICS_PER_CALL_MAX) {
        client.mirrors().end(mirror, topics, dry_run).await?;
    }
    Ok(())
}

/// Returns whether a wanted topic had no mirror, or a stopped one, when one of the mirror's `topics` was last synced.
///
/// # Errors
/// As [`Mirrors::list`](flowstone_client::mirror::Mirrors::list).
pub async fn lacked_a_topic(client: &Client, mirror: &str, topics: &[String]) -> flowstone_client::Result<bool> {
    let request = pb::ListMirrorsRequest { name: mirror.to_owned(), with_partitions: false };
    let mut listed =
        client.mirrors().copying().list(request).await?.mirrors.into_iter().flat_map(|mirror| mirror.topics);
    Ok(listed.any(|topic| topic.synced_alone_at_ms > topic.synced_at_ms && topics.contains(&topic.name)))
}

/// Converts an error of the client into the protocol's, which the state machine knows.
pub(super) fn plain(error: flowstone_client::Error) -> Error {
    let code = ErrorCode::try_from(i32::from(error.code())).unwrap_or(ErrorCode::Unspecified);
    // The client's advice is for the command line.
    let hint = match error.message() {
        text if text.contains("acl allow") => {
            "; the operation `mirror` stands for all that a copier needs, which includes reading and deleting topics"
        }
        text if text.contains("--ca") || text.contains("--user") => {
            "; in the copier's file, set `ca`, `user` and `password_file` under `to`"
        }
        _ => "",
    };
    let mut plain = Error::new(code, format!("{}{hint}", error.message()));
    plain.kind = if error.is_retriable() { ErrorKind::Retriable } else { ErrorKind::Fatal };
    plain
}
