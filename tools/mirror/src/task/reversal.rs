//! Turns the frozen topics of a former source into mirrors of the topics that were promoted from them.
//!
//! | file | finds out |
//! |---|---|
//! | `continuation` | whether a promoted partition continues the former source's, by reading the `logs` |
//! | `erasures` | which erasures the promoted topic has missed; it also repeats them |
//! | `letters` | which dead letters those erasures have missed; it also erases them |
//! | `schemas` | which schemas the promoted cluster has missed |
//! | `orphans` | which queues and groups go with a dropped topic |
//! | `findings` | what follows from all that |

mod continuation;
mod erasures;
mod findings;
mod letters;
mod logs;
mod orphans;
mod schemas;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::admin::{Kept, TopicDescription};
use flowstone_client::{Client, DeleteTopic, TransactionState};
use flowstone_protocol::{TopicId, pb};

use self::continuation::Expectations;
use self::erasures::Sides;
pub use self::findings::{Consent, Findings, Method};
use self::logs::{Links, Logs};
pub use self::orphans::Orphans;
pub use self::schemas::{SchemaFindings, examine_schemas};
use crate::file::MirrorFile;
use crate::releases::check_destination;
use crate::requests::Refusal;
use crate::source::{ErrorKind, Setting, Source, SourceError, Topic};

/// Time for a call to the promoted cluster's client ports.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A topic of the destination that has the name of a wanted topic of the source.
#[derive(Clone, Debug)]
pub struct Reversal {
    /// Has no `frozen_topic_id` unless the source's topic was promoted from a mirror of the destination's.
    request: pb::CreateMirrorTopicRequest,
    new_source: Arc<NewSource>,
    promoted: Topic,
    promoted_settings: Vec<Setting>,
    /// Whether the destination has a topic of this name.
    exists: bool,
    /// A transaction that has yet to write its marker into the topic. A mirror takes none.
    transaction: Option<String>,
}

/// The cluster with the promoted topics, and the file that leads to it.
#[derive(Debug)]
struct NewSource {
    file: MirrorFile,
    source: Source,
    /// A client of its own protocol, or why there is none. Only erasures need it.
    client: Result<Client, String>,
}

/// Returns the wanted topics of the source that were promoted from mirrors of the topics that `destination` has or
/// had, and those whose names it has for other topics.
///
/// # Errors
/// If a cluster is too old, or if the source's topics or the destination's topics and transactions cannot be read.
pub async fn reversals(file: &MirrorFile, destination: &Client) -> Result<Vec<Reversal>, (Refusal, String)> {
    let listing = pb::ListMirrorsRequest { name: file.name.clone(), with_partitions: false };
    let listed = destination.mirrors().copying().list(listing).await;
    let listed = listed.map_err(|error| (Refusal::Unreachable, format!("cannot list mirrors: {error}")))?;
    check_destination(&listed).map_err(|error| (Refusal::Invalid, error.message))?;

    let source = Source::new(file.from.clone());
    let cluster = source.cluster(&|name| file.topics.matches(name)).await.map_err(source_failed)?;
    let settings = source.settings(&cluster, &Vec::from_iter(&cluster.topics)).await.map_err(source_failed)?;
    let client = match source.client(&cluster, CALL_TIMEOUT).await {
        Ok(client) => client.ok_or_else(|| "`from` does not tell its client ports; set `from.server`".to_owned()),
        Err(error) if error.kind == ErrorKind::Unsupported => return Err(source_failed(error)),
        Err(error) => Err(error.message),
    };
    let new_source = Arc::new(NewSource { file: file.clone(), source, client });

    let transactions = open_transactions(destination).await;
    let transactions =
        transactions.map_err(|error| (Refusal::Unreachable, format!("cannot list transactions: {error}")))?;
    let own = destination.admin().list_topics().await;
    let own = own.map_err(|error| (Refusal::Unreachable, format!("cannot list topics: {error}")))?;
    let mirror_of_own: BTreeMap<String, Option<String>> =
        own.into_iter().map(|topic| (topic.name, topic.mirror)).collect();

    let mut reversals = Vec::new();
    for (topic, settings) in cluster.topics.iter().zip(settings) {
        let settings = settings.map_err(source_failed)?;
        let name = format!("{}{}", file.prefix, topic.name);
        let frozen_id = promoted_from(&settings, &destination.cluster_id());
        let is_name_taken = mirror_of_own.get(&name).is_some_and(|mirror| mirror.as_ref() != Some(&file.name));
        if frozen_id.is_none() && !is_name_taken {
            continue;
        }

        let source = pb::MirrorSource {
            cluster_id: cluster.id.to_string(),
            topic: topic.name.to_string(),
            topic_id: topic.id.to_bytes().to_vec().into(),
        };
        reversals.push(Reversal {
            new_source: Arc::clone(&new_source),
            promoted: topic.clone(),
            promoted_settings: settings,
            exists: mirror_of_own.contains_key(&name),
            transaction: transactions.get(&name).cloned(),
            request: pb::CreateMirrorTopicRequest {
                mirror: file.name.clone(),
                source: Some(source),
                name,
                frozen_topic_id: frozen_id.map(|id| id.to_bytes().to_vec().into()).unwrap_or_default(),
                partitions: topic.partitions.len() as i32,
                ..Default::default()
            },
        });
    }
    Ok(reversals)
}

fn source_failed(error: SourceError) -> (Refusal, String) {
    (Refusal::of_source(&error), error.message)
}

/// Returns the topic of `cluster` that a topic with these settings has copied until its promotion.
fn promoted_from(settings: &[Setting], cluster: &str) -> Option<TopicId> {
    let origin = settings.iter().find(|setting| setting.name == "flowstone.promoted.from")?;
    origin.value.strip_prefix(cluster)?.strip_prefix('/')?.parse().ok()
}

/// Returns the topics that still await a marker, each with the id of one such transaction.
async fn open_transactions(client: &Client) -> flowstone_client::Result<BTreeMap<String, String>> {
    use TransactionState::{Ongoing, PrepareAbort, PrepareCommit};

    let admin = client.admin();
    let mut open = BTreeMap::new();
    for summary in admin.list_transactions(None).await? {
        if matches!(summary.state, Ongoing | PrepareAbort | PrepareCommit) {
            let described = admin.describe_transaction(&summary.transactional_id).await?;
            let partitions = described.written.into_iter().chain(described.pending);
            open.extend(partitions.map(|partition| (partition.topic, summary.transactional_id.clone())));
        }
    }
    Ok(open)
}

impl Reversal {
    /// Returns the topic's name at the destination.
    pub fn name(&self) -> &str {
        &self.request.name
    }

    /// Returns whether the source's topic was promoted from a mirror of one of the destination's.
    pub fn was_promoted(&self) -> bool {
        !self.request.frozen_topic_id.is_empty()
    }

    /// Finds out whether the topic can become a mirror without the operator's [`Consent`], and changes nothing.
    ///
    /// # Errors
    /// The obstacle, for the user.
    pub async fn check(&self, client: &Client) -> Result<Method, String> {
        self.examine(client).await?.method(Consent::default())
    }

    /// Compares the topic with the promoted one, as a copier would, and changes nothing.
    ///
    /// # Errors
    /// An obstacle that no [`Consent`] removes, for the user.
    pub async fn examine(&self, client: &Client) -> Result<Findings, String> {
        if !self.was_promoted() {
            let why = "the topic at `from` was not promoted from it, or was created again since; add it to \
                       `exclude_topics`, or save its records and delete it to copy the other one";
            return Err(why.to_owned());
        }
        if !self.exists {
            return Ok(Findings::of_settled(self.name()));
        }
        if let Some(id) = &self.transaction {
            return Err(format!("transaction `{}` is open in it; let it end, or abort it", id.escape_debug()));
        }

        let own = client.admin().describe_topic(self.name()).await.map_err(|error| error.to_string())?;
        let mut findings = if self.is_mirrored_by(&own) {
            Findings::of_settled(self.name())
        } else {
            self.compare(client, &own).await?
        };
        findings.erasures = self.sides(client).missed(&own).await;
        Ok(findings)
    }

    /// Returns whether an earlier call has reversed the topic, or a copier has created it since it was dropped.
    fn is_mirrored_by(&self, own: &TopicDescription) -> bool {
        own.mirror.as_ref().is_some_and(|origin| {
            origin.promoted_at_ms.is_none()
                && origin.mirror == self.request.mirror
                && origin.source_topic_id.parse::<TopicId>().is_ok_and(|id| id == self.promoted.id)
        })
    }

    async fn compare(&self, client: &Client, own: &TopicDescription) -> Result<Findings, String> {
        let expected = Expectations {
            settings: &self.promoted_settings,
            copied_ends: self.copied_ends().await.unwrap_or_default(),
            batch_bytes_max: self.try_at_destination(client).await?,
            follows_log_start: !self.new_source.file.has_own_retention(),
            erasures: self.new_source.file.erasures.then(|| self.sides(client)),
        };
        let mut findings = Findings::of_frozen(self.name(), own.protected || own.deletion_disabled);
        findings.accepts_missed_erasures = !self.new_source.file.erasures;

        let mut links = Links::new(&self.new_source.source);
        for partition in &own.partitions {
            if let Some(why) = &partition.error {
                return Err(format!("its partition {} cannot be compared: {why}", partition.partition));
            }
            let promoted = self.promoted.partitions.get(partition.partition as usize);
            let standing = match promoted {
                Some(promoted) => {
                    let mut logs = Logs::open(client, self.name(), partition, promoted, &mut links).await?;
                    continuation::examine(&mut logs, &expected).await?
                }
                None => continuation::of_extra_partition(client, self.name(), partition).await?,
            };
            findings.partitions.push(standing);
        }
        Ok(findings)
    }

    /// Returns where the promoted topic's copied records end; `None` if its cluster does not tell.
    async fn copied_ends(&self) -> Option<Vec<Option<i64>>> {
        let client = self.new_source.client.as_ref().ok()?;
        let promoted = client.admin().describe_topic(&self.promoted.name).await.ok()?;
        Some(promoted.mirror?.copied_ends)
    }

    /// Asks whether the destination would make the topic a mirror. Returns the largest batch that it takes.
    async fn try_at_destination(&self, client: &Client) -> Result<usize, String> {
        let copying = client.mirrors().copying();
        let listing = pb::ListMirrorsRequest { name: self.request.mirror.clone(), ..Default::default() };
        let listed = copying.list(listing).await.map_err(|error| error.to_string())?;
        let request = pb::CreateMirrorTopicRequest { validate_only: true, ..self.request.clone() };
        copying.create_topic(request).await.map_err(|error| error.to_string())?;
        Ok(listed.batch_bytes_max as usize)
    }

    fn sides<'a>(&'a self, former: &'a Client) -> Sides<'a> {
        Sides {
            former,
            former_topic: self.name(),
            promoted: self.new_source.client.as_ref().map_err(String::as_str),
            promoted_topic: &self.promoted,
            promoted_from: &self.request.frozen_topic_id,
        }
    }

    /// Begins in the promoted topic the erasures that it has missed. It may be repeated.
    ///
    /// # Errors
    /// A message for the user, if the promoted cluster refuses or does not answer.
    pub async fn repeat_erasures(&self, client: &Client, findings: &Findings) -> Result<(), String> {
        self.sides(client).repeat(&findings.erasures).await
    }

    /// Makes the topic a mirror, for [`Method::Keep`]. It may be repeated.
    ///
    /// # Errors
    /// If the destination refuses, or does not answer.
    pub async fn apply(&self, client: &Client) -> flowstone_client::Result<()> {
        client.mirrors().copying().create_topic(self.request.clone()).await.map(drop)
    }

    /// Deletes the topic, for [`Method::Drop`]. Returns whether it can come back.
    ///
    /// # Errors
    /// If the destination refuses, or does not answer.
    pub async fn drop_topic(&self, client: &Client) -> flowstone_client::Result<Kept> {
        let deletion = client.admin().delete_topic_with(DeleteTopic::new(self.name())).await?;
        Ok(deletion.kept)
    }
}
