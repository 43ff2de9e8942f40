//! Counts what the spaces use. Each broker counts the partitions that it leads, and the asking one adds the answers up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::partition_machine::MachineView;
use flowstone_coordination::prefixes::Prefixes;
use flowstone_coordination::spaces::{Fill, Measured, Space};
use flowstone_protocol::peer::{CountSpacesRequest, CountSpacesResponse, SpaceCount};
use flowstone_protocol::{BrokerId, Error};
use futures::future::join_all;

use crate::access::Caller;
use crate::admin::deleted::Survey;
use crate::cluster::broker_calls::{CountSpaces, Running, Runs, send};
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Time in which a broker must answer.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// What all spaces use.
#[derive(Debug)]
pub(super) struct Count {
    by_name: BTreeMap<String, Counted>,
    pub(super) silent_brokers: Vec<i32>,
    /// Size of all brokers' disks; `None` unless each has told it.
    pub(super) disks_bytes: Option<u64>,
}

/// What one space uses. The default knows nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counted {
    pub(super) disk: Measured,
    pub(super) groups: Measured,
    pub(super) transactional_ids: Measured,
}

impl Counted {
    /// Returns which limits of `space` are used up by this count.
    pub(super) fn fill(self, space: &Space) -> Fill {
        space.fill.after(&space.limits, self.disk, self.groups, self.transactional_ids)
    }
}

impl Count {
    /// Asks the running brokers about the spaces of `table`. Without `with_names`, groups and transactional ids stay
    /// unknown.
    pub(super) async fn of(node: &Node, table: &MetadataTable, with_names: bool) -> Self {
        let prefixes = table.spaces().all().flat_map(|space| space.prefixes()).map(str::to_owned).collect();
        let call = &CountSpaces(CountSpacesRequest { prefixes, with_names });
        let ask = |(broker, is_fenced): (BrokerId, bool)| async move {
            if broker == node.id {
                count_here(node, call.0.clone()).await.ok()
            } else if is_fenced {
                None
            } else {
                send(&node.control.peers, broker, call, ANSWER_MAX).await.ok()
            }
        };
        let brokers: Vec<(BrokerId, bool)> = table.brokers().map(|broker| (broker.id, broker.fenced)).collect();
        let answers = join_all(brokers.iter().copied().map(ask)).await;
        let silent = brokers.iter().zip(&answers).filter(|(_, answer)| answer.is_none());
        let silent_brokers = silent.map(|((broker, _), _)| broker.get()).collect();
        let disks_bytes = answers.iter().map(|answer| Some(answer.as_ref()?.disk_bytes).filter(|size| *size > 0)).sum();
        let answers: Vec<CountSpacesResponse> = answers.into_iter().flatten().collect();
        Self { by_name: added_up(table, &answers), silent_brokers, disks_bytes }
    }

    pub(super) fn of_space(&self, space: &Space) -> Counted {
        self.by_name.get(&space.name).copied().unwrap_or_default()
    }
}

fn added_up(table: &MetadataTable, answers: &[CountSpacesResponse]) -> BTreeMap<String, Counted> {
    let coordinators = |kind| table.internal_topic(kind).map_or(0, |topic| topic.partitions.len() as u64);
    let of_groups = answers.iter().map(|answer| answer.group_coordinators).sum();
    let of_ids = answers.iter().map(|answer| answer.transaction_coordinators).sum();
    let mut end = 0;
    let counted = table.spaces().all().map(|space| {
        let positions = end..end + space.prefixes().count();
        end = positions.end;
        let sum = |field: fn(&SpaceCount) -> u64| {
            answers.iter().filter_map(|answer| answer.spaces.get(positions.clone())).flatten().map(field).sum::<u64>()
        };
        let counted = Counted {
            disk: Measured::of(sum(|it| it.disk_bytes), sum(|it| it.partitions), table.partitions_in(space)),
            groups: Measured::of(sum(|it| it.groups), of_groups, coordinators(InternalTopic::Groups)),
            transactional_ids: Measured::of(
                sum(|it| it.transactional_ids),
                of_ids,
                coordinators(InternalTopic::Transactions),
            ),
        };
        (space.name.clone(), counted)
    });
    counted.collect()
}

impl Runs<CountSpaces> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, CountSpaces(request): CountSpaces) -> Running<'a, CountSpaces> {
        Box::pin(count_here(self, request))
    }
}

async fn count_here(node: &Node, request: CountSpacesRequest) -> Result<CountSpacesResponse, Error> {
    let (table, open) = (node.table.with(MetadataTable::clone), node.replicas.open());
    let disk_bytes = node.disk_space.total_bytes().saturating_sub(node.disk_space.reserved_bytes());
    // Reading 100 000 names would hold up the requests of this thread.
    let counting = tokio::task::spawn_blocking(move || count_led(&table, &open, &request));
    Ok(CountSpacesResponse { disk_bytes, ..counting.await.map_err(|_| Error::shutting_down())? })
}

/// A leader counts its size once for each replica that the partition should have. So a move does not count twice, and
/// a dead broker hides nothing. Trimmed records do not count, although their segment stays until its last record goes.
fn count_led(table: &MetadataTable, open: &[Arc<OpenPartition>], request: &CountSpacesRequest) -> CountSpacesResponse {
    let mut positions = Prefixes::default();
    for (position, prefix) in request.prefixes.iter().enumerate() {
        positions.insert(prefix, position);
    }
    let position_of = |name: &str| positions.of(name).map(|(_, position)| *position);
    let mut spaces = vec![SpaceCount::default(); request.prefixes.len()];
    let (mut group_coordinators, mut transaction_coordinators) = (0, 0);
    for partition in open {
        let status = partition.replica.status();
        let Some(entry) = table.partition(partition.tp).filter(|_| status.is_ready()) else { continue };
        match &partition.view {
            MachineView::Records(_) if !table.access().is_internal_topic(&partition.topic) => {
                let Some(position) = position_of(&partition.topic) else { continue };
                spaces[position].partitions += 1;
                let bytes = status.size_bytes.saturating_sub(partition.replica.trimmed_bytes());
                spaces[position].disk_bytes += bytes * entry.replicas().len() as u64;
            }
            MachineView::Groups(view) if request.with_names => {
                group_coordinators += 1;
                view.with(|it| {
                    it.groups()
                        .filter_map(|(name, _)| positions.of_group(name))
                        .for_each(|(_, at)| spaces[*at].groups += 1)
                });
            }
            MachineView::Transactions(view) if request.with_names => {
                transaction_coordinators += 1;
                view.with(|it| {
                    it.iter().filter_map(|(id, _)| position_of(id)).for_each(|at| spaces[at].transactional_ids += 1);
                });
            }
            _ => {}
        }
    }
    CountSpacesResponse { spaces, group_coordinators, transaction_coordinators, disk_bytes: 0 }
}

/// Returns the disk space that the deleted topics of each of `spaces` take, by the space's name. A space is
/// missing if a broker with such files has not answered.
pub(super) async fn deleted_bytes(node: &Node, table: &MetadataTable, spaces: &[Arc<Space>]) -> BTreeMap<String, u64> {
    let names: BTreeSet<&str> = spaces.iter().map(|space| space.name.as_str()).collect();
    let mut bytes: BTreeMap<String, u64> = names.iter().map(|name| ((*name).to_owned(), 0)).collect();
    let mut deleted: Vec<_> = table.deleted_topics().all().collect();
    deleted.retain(|it| table.space_of_topic(&it.topic.name).is_some_and(|space| names.contains(space.name.as_str())));
    deleted.retain(|it| !table.has_changed_hands(&it.topic.name, &it.deletion));
    let survey = Survey::of(node, deleted.iter().map(|deleted| &*deleted.topic).collect()).await;
    for it in deleted {
        let Some(space) = table.space_of_topic(&it.topic.name) else { continue };
        if let (Some(sum), Some(size)) = (bytes.remove(&space.name), survey.known_bytes_of(table, &it.topic)) {
            bytes.insert(space.name.clone(), sum + size);
        }
    }
    bytes
}
