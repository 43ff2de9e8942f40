//! Opens the data directory, starts the shards' threads, and raises the limit on open files.

use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_config::{Config, ConfigError};
use flowstone_broker_node::clock::{self, ClusterClock};
use flowstone_broker_node::cluster::soft_state_file::SoftStateFile;
use flowstone_broker_node::partitions::calls;
use flowstone_broker_node::records::write::REQUEST_BYTES_MIN;
use flowstone_coordination::partition_machine::PartitionMachine;
use flowstone_protocol::{ClusterId, DirectoryId};
use flowstone_replication::{Doubt, PeerTransport, Shards, ShardsConfig, StartError as ShardsError};
use flowstone_storage::data_dir::{Anchors, JournalLocation, JournalPlaceError, Standing, Volumes};
use flowstone_storage::{DataDir, Disk, JournalConfig};
use rustix::fs::{Access, access};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::error::StartError;

/// Pause between two looks for vanished files. A kill within that time loses the files that were just deleted.
const WATCH_FILES_EVERY: Duration = Duration::from_millis(500);
/// Capacity for requests other than appends in the request queue of each shard thread. It is added to the capacity that
/// appends need.
const OTHER_REQUESTS_MAX: usize = 1 << 16;
/// Maximum number of reads that wait for new records at the end of one log. It is set so high that it should never be
/// reached.
const PARKED_READS_MAX: usize = 1 << 16;

/// Opens or creates the data directory, and compares it with its anchor.
///
/// `alone` means that this broker forms a cluster by itself. In that case, also generates a cluster id if the directory
/// has none. The id is saved at once, so the broker reuses it if this start is interrupted.
pub(super) async fn open_data_dir(
    disk: Arc<dyn Disk>,
    config: &Config,
    alone: bool,
) -> Result<(DataDir, Standing), StartError> {
    let (path, location) = (config.node.data_dir.clone(), journal_location(config)?);
    // With a file for each shard, a round writes its flushed indexes once, and no shard waits for another. An existing
    // directory keeps its number of files, which the shards then share.
    let hard_state_files = u32::try_from(shard_count(config)).unwrap_or(u32::MAX);
    let opening = tokio::task::spawn_blocking(move || {
        let refused = |reason: String| StartError::DataDir { path: path.clone(), reason };
        let anchors = Anchors::of_this_machine()
            .inspect_err(
                |error| tracing::info!(%error, "the data directory gets no anchor: each start counts as a reboot"),
            )
            .ok();
        if let Some(anchors) = &anchors {
            anchors.check_not_away(&*disk, &path).map_err(|error| refused(error.to_string()))?;
            anchors.sweep(&*disk, clock::now());
        }
        let volumes = Volumes::of_this_machine();
        volumes.check_is_mounted(&path).map_err(refused)?;
        let new_id = DirectoryId::new(uuid::Uuid::new_v4().as_u128());
        let mut data_dir = DataDir::open_to_serve(disk, &path, new_id, hard_state_files, &location)
            .map_err(|error| refused(error.to_string()))?;
        if let Err(error) = volumes.remember(&path) {
            tracing::debug!(%error, "cannot note the volume of the data directory");
        }
        if alone && data_dir.cluster().is_none() {
            let cluster = ClusterId::new(uuid::Uuid::new_v4().as_u128());
            data_dir.set_cluster(cluster).map_err(|error| refused(error.to_string()))?;
        }
        let standing = data_dir.check_anchor(anchors, rand::random());
        Ok((data_dir, standing))
    });
    opening.await.map_err(|error| StartError::System(error.to_string()))?
}

/// Checks `storage.journal_dir` without writing to it. A start checks it only after it has looked for the journal.
pub(super) fn check_journal_dir(config: &Config) -> Result<(), ConfigError> {
    let dir = &config.storage.journal_dir;
    if dir.as_os_str().is_empty() {
        return Ok(());
    }
    check_journal_is_outside(config)?;
    let may_write = |_| access(dir.as_path(), Access::WRITE_OK).map_err(std::io::Error::from);
    std::fs::read_dir(dir)
        .and_then(may_write)
        .map_err(|source| ConfigError::Conflict(JournalPlaceError::Unusable { path: dir.clone(), source }.to_string()))
}

fn check_journal_is_outside(config: &Config) -> Result<(), ConfigError> {
    match (config.storage.journal_dir.canonicalize(), config.node.data_dir.canonicalize()) {
        (Ok(journal), Ok(data)) if journal.starts_with(&data) => Err(ConfigError::Conflict(
            "`storage.journal_dir` is inside of `node.data_dir`; name a folder outside of it, or remove the setting"
                .to_owned(),
        )),
        _ => Ok(()),
    }
}

fn journal_location(config: &Config) -> Result<JournalLocation, StartError> {
    check_journal_is_outside(config)?;
    let (dir, abandon) = (&config.storage.journal_dir, &config.storage.abandon_journal);
    let mut location = JournalLocation::default();
    // The data directory stores the path, and the next start may have another working directory.
    location.dir = (!dir.as_os_str().is_empty()).then(|| std::path::absolute(dir)).transpose().map_err(|error| {
        StartError::System(format!("cannot determine the absolute path of `storage.journal_dir`: {error}"))
    })?;
    location.random = rand::random();
    location.abandon = Some(abandon.clone()).filter(|name| !name.is_empty());
    Ok(location)
}

/// Returns the number of shard threads.
pub(super) fn shard_count(config: &Config) -> usize {
    match config.storage.shards {
        // The other half of the cores is for network connections.
        0 => (std::thread::available_parallelism().map_or(1, usize::from) / 2).max(1),
        shards => shards,
    }
}

pub(super) async fn start_shards(
    config: &Config,
    busy_poll: bool,
    data_dir: Arc<DataDir>,
    transport: Arc<dyn PeerTransport>,
    soft_state: &SoftStateFile,
    doubt: Arc<Doubt>,
    clock: &ClusterClock,
) -> Result<Arc<Shards<PartitionMachine>>, StartError> {
    let shards = shard_count(config);
    let in_flight_bytes_max = (config.storage.in_flight_bytes_max / shards).max(1);
    let mut shards_config = ShardsConfig {
        shards,
        flush_threads: config.storage.flush_threads,
        read_threads: config.storage.read_threads,
        journal: JournalConfig { bytes_max: config.storage.journal_bytes, seed: rand::random() },
        busy_poll,
        inbox_bytes_max: in_flight_bytes_max,
        parked_reads_max: PARKED_READS_MAX,
        // The inbox has a place for as many batches as the buffer space allows. So producers of small batches wait for
        // buffer space, and are not refused.
        inbox_requests_max: in_flight_bytes_max / REQUEST_BYTES_MIN + OTHER_REQUESTS_MAX,
        seed: rand::random(),
        watch_files_every: Some(WATCH_FILES_EVERY),
        scrub_bytes_per_second: config.limits.scrub_bytes_per_second,
        scrub_every: config.limits.scrub_interval,
        compare_every: Some(config.limits.scrub_interval),
        compaction_bytes_per_second: config.limits.compaction_bytes_per_second.div_ceil(shards as u64),
        compaction_memory_bytes: config.limits.compaction_memory / shards as u64,
        soft_states: Arc::new(soft_state.soft_states()),
        doubt,
        agreed_clock: Arc::clone(&clock.0),
        ..ShardsConfig::default()
    };
    if let Some(every) = config.storage.upkeep_every {
        (shards_config.retention_every, shards_config.compaction_every) = (every, every);
    }
    let path = config.node.data_dir.clone();
    let starting =
        tokio::task::spawn_blocking(move || calls::start_shards(shards_config, data_dir, transport).map(Arc::new));
    match starting.await {
        Ok(Ok(shards)) => Ok(shards),
        Ok(Err(error @ ShardsError::HardState(_))) => Err(StartError::DataDir { path, reason: error.to_string() }),
        Ok(Err(error)) => Err(StartError::System(error.to_string())),
        Err(error) => Err(StartError::System(error.to_string())),
    }
}

/// Raises this process's limit on open files to `wanted`, or as far as the operating system allows.
pub(super) fn raise_open_files(wanted: u64) {
    let limit = getrlimit(Resource::Nofile);
    let hard = flowstone_platform::machine::open_files_max();
    let Some(current) = limit.current else { return };
    let target = wanted.min(hard).max(current);
    if target > current {
        let raised = Rlimit { current: Some(target), maximum: limit.maximum };
        match setrlimit(Resource::Nofile, raised) {
            Ok(()) => tracing::debug!(from = current, to = target, "raised the limit on open files"),
            Err(error) => tracing::warn!(%error, current, "cannot raise the limit on open files (ulimit -n)"),
        }
    }
}
