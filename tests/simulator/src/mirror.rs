//! Runs real copiers between topics of the simulated cluster, and judges the mirrors. Source and destination are the
//! same cluster, so both suffer all faults.
//!
//! | module | job |
//! |---|---|
//! | `plan` | the settings of a run |
//! | `copiers` | runs a [`Copier`](flowstone_mirror::Copier), and kills and pauses it |
//! | `source`, `destination`, `reports` | the answers to its requests, from real replicas and coordinators |
//! | `operator` | freezing, promotion, clients that come too early, and a source that loses records |
//! | `promises` | checks what a copier claims, at the moment of its request |
//! | `judge`, `thinning` | compares each mirror with its source |
//! | `ending` | expects the mirrors to catch up once the faults have ended |

mod copiers;
mod destination;
mod ending;
mod judge;
mod operator;
pub(crate) mod plan;
mod promises;
pub(crate) mod reports;
mod source;
mod thinning;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Offset, Timestamp, TopicId, TopicPartition};

use self::plan::{MirrorPlan, Promotion};
use self::thinning::Thinning;
use crate::World;
use crate::coordination::MetadataView;
use crate::names::Kind;

const NAME: &str = "standby";
const PREFIX: &str = "mirror.";
/// Name of the consumer group at the destination.
const COPIED_GROUP: &str = "mirror.group";
/// The kinds of each source topic and of its mirror, sorted by the source's name.
const PAIRS: [(Kind, Kind); 2] = [(Kind::Indexed, Kind::IndexedMirror), (Kind::Records, Kind::Mirror)];

impl MirrorPlan {
    pub(crate) fn drawn(random: &mut Random) -> Self {
        let planned = Promotion::Planned { stops_clients: !random.one_in(4), freezes: !random.one_in(3) };
        Self {
            copiers: 1 + random.index(2),
            promotion: [None, Some(Promotion::Forced), Some(planned)][random.index(3)],
            promotion_at: random.millis(2_000, 4_200),
            has_own_offset: random.one_in(4),
            fetch_bytes: [400, 4 << 10][random.index(2)],
            append_bytes: [200, 4 << 10][random.index(2)],
            bytes_per_second: random.one_in(5).then_some(3_000),
            returns_from_copy: false,
        }
    }
}

/// What the simulator knows of a run's mirrors.
#[derive(Debug, Default)]
pub(crate) struct Mirroring {
    /// Whether the operator has stopped the source's clients for a promotion.
    pub(crate) stops_clients: bool,
    /// Whether the metadata says that the mirrors are promoted. All are promoted together.
    has_ended: bool,
    /// Whether the operator was told so.
    is_promoted: bool,
    /// The group's offsets in sources and mirrors, each with the time at which a coordinator first had it.
    offsets: BTreeMap<TopicPartition, Vec<(Duration, Offset)>>,
    /// Whether a group coordinator has applied an entry since `offsets` was updated.
    pub(crate) has_new_offsets: bool,
    /// The latest time of groups' offsets that the destination knows to have passed each mirror topic.
    passed_at: BTreeMap<TopicId, Timestamp>,
    /// The mirror topics that a copier has reported as caught up.
    caught_up: BTreeSet<TopicId>,
    thinning: Thinning,
    /// Time until which copiers cannot reach a source that returns from a copy.
    source_away_until: Duration,
    /// The mirrors' partitions that a copier has reported as stopped.
    stopped: BTreeSet<TopicPartition>,
    /// The latest time that a copier has reported as `synced at` for the main topic.
    synced_at: Duration,
    /// When the latest planned promotion asked to end the mirrors; zero if they had ended before.
    end_asked_at: Duration,
    /// The copiers' latest problem, for the message of a run that is stuck.
    pub(crate) problem: String,
}

impl World {
    /// Returns each source partition with its mirror.
    pub(crate) fn mirrored(&self) -> Vec<(TopicPartition, TopicPartition)> {
        let mirror = |tp: TopicPartition| {
            let (_, kind) = PAIRS.into_iter().find(|(source, _)| source.topic_id() == tp.topic)?;
            Some((tp, TopicPartition::new(kind.topic_id(), tp.partition)))
        };
        self.groups.iter().filter_map(|group| mirror(group.tp)).collect()
    }

    /// Takes note of the newest committed metadata.
    pub(crate) fn on_mirror_metadata(&mut self, view: &MetadataView) {
        let has_ended =
            |table: &MetadataTable| table.topic(Kind::Mirror.topic_id()).is_some_and(|it| it.live_mirror().is_none());
        self.mirroring.has_ended |= view.published().with(has_ended);
    }

    /// Returns whether `tp` belongs to the indexed topic or its mirror, and these are compacted.
    pub(crate) fn is_compacted(&self, tp: TopicPartition) -> bool {
        matches!(Kind::of(tp.topic), Kind::Indexed | Kind::IndexedMirror)
            && self.plan.index.as_ref().is_some_and(|it| it.tombstones_kept().is_some())
    }

    /// Returns whether a partition may have lost committed records, or is about to.
    pub(crate) fn may_have_lost(&self, tp: TopicPartition) -> bool {
        let group = &self.groups[self.group_of(tp)];
        group.was_recovered || group.helpless_since.is_some()
    }
}
