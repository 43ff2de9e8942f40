//! The copies of erased records outside a topic's replicas: in backups, under holds, in mirrors, and in deleted topics.

use flowstone_protocol::pb;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::error::Result;

/// The erasures in one partition whose copies are looked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ErasedPartition(pb::ErasedPartition);

impl ErasedPartition {
    /// Takes the highest Raft indexes of the erasures' first and last steps. `last_index` is `None` while a tombstone
    /// still has its time.
    pub fn new(partition: i32, index: u64, last_index: Option<u64>) -> Self {
        Self(pb::ErasedPartition { partition, index, last_index })
    }
}

/// Where erased records of a topic may still be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Copies {
    /// All known mirrors, and those deleted topics and places of the archive that may still have the records or their
    /// tombstones.
    pub places: Vec<Place>,
    /// Topics of this cluster that share records with this one through a restore, or had its name before they were
    /// undeleted. They need erasures of their own.
    pub related_topics: Vec<String>,
    /// For people: other clusters that may have the records, and of which this one learns nothing.
    pub out_of_reach: Vec<String>,
    /// Whether a mirror that no longer follows its source was ordered to erase one of the keys. This cluster itself may
    /// have had no record of that key.
    #[serde(skip)]
    pub is_ordered: bool,
}

/// One place that has or had a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Place {
    /// What the place is.
    pub kind: PlaceKind,
    /// Its name, such as the number of a backup.
    pub name: String,
    /// Whether the records are gone. In a mirror, that covers its replicas and its archive's current objects.
    pub records: PlaceState,
    /// Whether the tombstones are gone too. In a mirror, that also covers its own backups and mirrors.
    pub all: PlaceState,
    /// When the place lets go if backups and sweeps run as configured, in milliseconds since 1970. `None` if that takes
    /// an operator, or is unknown.
    pub until_ms: Option<i64>,
    /// For people: what keeps the records, and what to do.
    pub detail: String,
}

/// What a [`Place`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PlaceKind {
    /// A backup.
    Backup,
    /// A hold on a backup.
    Hold,
    /// Objects of the archive that the topic no longer uses, and that no sweep has deleted yet.
    ReplacedObjects,
    /// A topic of another cluster.
    Mirror,
    /// A kind that only a newer release knows.
    Other,
    /// A deleted topic that can still come back. The place's name is its id.
    DeletedTopic,
}

/// Whether something is gone from a [`Place`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum PlaceState {
    /// It is gone.
    Done,
    /// It may still be there.
    Pending,
    /// The place cannot be read.
    Unknown,
}

impl Copies {
    /// Returns whether all of [`Self::places`] have lost the records and their tombstones.
    pub fn are_gone(&self) -> bool {
        self.places.iter().all(|place| place.all == PlaceState::Done)
    }

    pub(crate) async fn of(cluster: &Cluster, topic: &str, erased: &[ErasedPartition]) -> Result<Self> {
        Self::described(cluster, &Self::request(cluster, topic, erased).await?).await
    }

    /// Returns the request for the copies of a living topic.
    pub(crate) async fn request(
        cluster: &Cluster,
        topic: &str,
        erased: &[ErasedPartition],
    ) -> Result<pb::DescribeCopiesRequest> {
        let topic_id = cluster.ask_for_topic(topic).await?.id.clone();
        let partitions = erased.iter().map(|partition| partition.0).collect();
        Ok(pb::DescribeCopiesRequest { topic_id, partitions, ..Default::default() })
    }

    pub(crate) async fn described(cluster: &Cluster, request: &pb::DescribeCopiesRequest) -> Result<Self> {
        let response = cluster.call_admin(request).await?;
        Ok(Self {
            places: response.places.into_iter().map(Place::from_pb).collect(),
            related_topics: response.related_topics,
            out_of_reach: response.out_of_reach,
            is_ordered: response.is_ordered,
        })
    }

    /// Returns the deleted topics as places, and the renamed ones as related topics.
    pub(crate) async fn of_deleted(cluster: &Cluster, request: &pb::MarkDeletedTopicsRequest) -> Result<Self> {
        let pb::MarkDeletedTopicsResponse { places, renamed_topics } = cluster.call_admin(request).await?;
        let places = places.into_iter().map(Place::from_pb).collect();
        Ok(Self { places, related_topics: renamed_topics, ..Self::default() })
    }
}

impl Place {
    fn from_pb(place: pb::CopyPlace) -> Self {
        let kind = match place.kind() {
            pb::CopyKind::Backup => PlaceKind::Backup,
            pb::CopyKind::Hold => PlaceKind::Hold,
            pb::CopyKind::ReplacedObjects => PlaceKind::ReplacedObjects,
            pb::CopyKind::Mirror => PlaceKind::Mirror,
            pb::CopyKind::DeletedTopic => PlaceKind::DeletedTopic,
            pb::CopyKind::Unspecified => PlaceKind::Other,
        };
        let [records, all] = [place.records(), place.all()].map(|state| match state {
            pb::CopyState::Done => PlaceState::Done,
            pb::CopyState::Pending => PlaceState::Pending,
            pb::CopyState::Unknown => PlaceState::Unknown,
        });
        Self { kind, name: place.name, records, all, until_ms: place.until_ms, detail: place.detail }
    }
}

impl PlaceKind {
    /// Returns the kind's name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Hold => "hold",
            Self::ReplacedObjects => "replaced_objects",
            Self::Mirror => "mirror",
            Self::DeletedTopic => "deleted_topic",
            Self::Other => "other",
        }
    }
}

impl PlaceState {
    /// Returns the state's name in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Pending => "pending",
            Self::Unknown => "unknown",
        }
    }
}
