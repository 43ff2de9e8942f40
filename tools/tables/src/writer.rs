//! The writer: one of any number of processes that fill a table.
//!
//! The group `tables.NAME` only divides the partitions. The table decides what is in it: a writer reads from the
//! table's positions, and starts again from those whenever anything is not as it expects.

mod connections;
mod denied;
mod erasures;
mod group;
mod many;
mod memory;
mod metrics;
mod monitors;
mod pending;
mod reading;
mod settings;
mod status;
mod tombstones;
mod turns;
mod upkeep;

use flowstone_client::Client;
use flowstone_registry::Registry;
use flowstone_table_columns::Columns;
use flowstone_tables::{Progress, Result, Table, Version};
use futures::future::LocalBoxFuture;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub use self::connections::Connections;
use self::erasures::Erasures;
use self::group::Group;
pub use self::many::run_many;
pub use self::memory::Memory;
pub use self::monitors::Monitors;
use self::reading::Writer;
pub use self::settings::Settings;
pub use self::status::{Event, Monitor, Status};
use self::upkeep::Upkeep;
use crate::converter;
use crate::lake::Lake;
use crate::patience::Patience;
pub use crate::schema_choice::SchemaChoice;
use crate::topic::{self, Topic};
use crate::unless_denied;

/// Share of the memory for opening a table. It also keeps hundreds of tables from asking a catalog at once.
const OPENING_BYTES: usize = 16 << 20;

/// Where a writer's records come from.
#[derive(Clone)]
pub struct Source {
    /// Reads the topic.
    pub client: Client,
    /// Further connections to the same cluster.
    pub connections: Connections,
    /// Has the records' schemas.
    pub registry: Registry,
}

/// Creates the table if necessary, and fills it until `stop` is true. It then commits what it has read.
///
/// Encoding runs on the calling thread.
///
/// # Errors
/// What no waiting can mend. With [`Settings::patience`], also an outage that lasts longer.
// Boxed, so that the path of a record is compiled here. The crate of the commands is optimized for size.
#[inline(never)]
pub fn run<'a>(
    source: Source,
    lake: &'a Lake,
    settings: &'a Settings,
    monitor: &'a Monitor,
    stop: watch::Receiver<bool>,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(write(source, lake, settings, monitor, stop))
}

async fn write(
    source: Source,
    lake: &Lake,
    settings: &Settings,
    monitor: &Monitor,
    stop: watch::Receiver<bool>,
) -> Result<()> {
    let Source { client, connections, registry } = source;
    let told = monitor.clone();
    let patience = Patience::new(settings.patience, move |error| told.fail(error));
    let open = || async {
        let topic = Topic::look_up(&client, &settings.topic).await?;
        if settings.schema == SchemaChoice::Latest {
            converter::latest(&registry, &settings.topic).await?;
        }
        let (table, version) = open_table(lake, settings, &topic).await?;
        monitor.update(|status| status.was_opened = true);
        topic::check_id(&topic.description, &version.progress)?;
        version.check_period(settings.partition_by)?;
        let mut group = Group::new(connections.for_member()?, settings, &version.metadata.location);
        group.join().await?;
        Ok((topic, table, version, group))
    };
    // At the start, a refused login is a mistake and no outage.
    let (topic, table, version, group) = patience.repeat(|| async { unless_denied(open().await) }).await??;

    let (upkeep, turns) = watch::channel(0);
    let mut tasks = JoinSet::new();
    tasks.spawn(Upkeep::new(table.clone(), settings.clone(), monitor.clone()).run(turns));
    let goals = topic.offsets.iter().map(|offsets| (offsets.partition, offsets.last_stable_offset)).collect();
    let starts = topic.offsets.iter().map(|offsets| (offsets.partition, offsets.log_start)).collect();
    let topic_id = topic.description.topic_id.clone();
    let is_compacted = topic.may_be_compacted();
    drop(topic);
    let erasures = Erasures::new(client.clone(), table.clone(), settings.clone(), monitor.clone(), topic_id);
    let (erasing, partitions) = watch::channel(Vec::new());
    let (is_stuck, erased) = (group.is_stuck.clone(), group.is_stuck.subscribe());
    let mut writer = Writer {
        client,
        connections,
        registry,
        table,
        group,
        settings,
        monitor,
        patience,
        goals,
        starts,
        is_compacted,
        upkeep,
        erasing,
        erased,
        warned: Default::default(),
        stop,
    };
    let awaits_partitions = settings.memory.is_limited() && !writer.is_done(&version);
    drop(version);
    if awaits_partitions {
        writer.await_first_partitions().await;
    }
    let ended = if settings.is_once {
        match writer.run().await {
            Ok(()) if !*writer.stop.borrow() => writer.erase_once(erasures).await,
            ended => ended,
        }
    } else {
        tasks.spawn(erasures.run(partitions, is_stuck));
        writer.run().await
    };
    let Writer { group, upkeep, mut stop, .. } = writer;
    group.leave().await;
    drop(upkeep);
    if ended.is_ok() && settings.is_once {
        tokio::select! {
            _ = tasks.join_next() => {}
            Ok(_) = stop.wait_for(|is_asked| *is_asked) => {}
        }
    }
    ended
}

async fn open_table(lake: &Lake, settings: &Settings, topic: &Topic) -> Result<(Table, Version)> {
    let _share = settings.memory.take(OPENING_BYTES).await;
    if !settings.may_create {
        return lake.open(&settings.table).await;
    }
    let starts: Vec<i64> = topic.offsets.iter().map(|offsets| offsets.log_start).collect();
    let progress = Progress::new(settings.topic.clone(), topic.description.topic_id.clone(), &starts);
    let schema = json!({ "type": "struct", "schema-id": 0, "fields": Columns::new().fields() });
    lake.open_or_create(&settings.table, schema, &progress, settings.partition_by).await
}
