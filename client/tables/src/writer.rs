//! The writer: one of any number of processes that fill a table.
//!
//! The group `tables.NAME` only divides the partitions. The table decides what is in it: a writer reads from the
//! table's positions, and starts again from those whenever anything is not as it expects.

mod group;
mod pending;
mod reading;
mod settings;
mod status;
mod upkeep;

use flowstone_client::{Client, ClientBuilder};
use flowstone_registry::Registry;
use flowstone_table_columns::Columns;
use flowstone_tables::{ErrorKind, Progress, Result};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::group::Group;
use self::reading::Writer;
pub use self::settings::{SchemaChoice, Settings};
pub use self::status::{Event, Monitor, Status};
use self::upkeep::Upkeep;
use crate::lake::Lake;
use crate::patience::Patience;
use crate::topic::{self, Topic};

/// Where a writer's records come from.
pub struct Source {
    /// Reads the topic.
    pub client: Client,
    /// Settings of a second client of the same cluster, which joins the group under an id of its own.
    pub member: ClientBuilder,
    /// Has the records' schemas.
    pub registry: Registry,
}

/// Creates the table if necessary, and fills it until `stop` is true. It then commits what it has read.
///
/// Encoding runs on the calling thread.
///
/// # Errors
/// What no waiting can mend. With [`Settings::patience`], also an outage that lasts longer.
pub async fn run(
    source: Source,
    lake: &Lake,
    settings: &Settings,
    monitor: &Monitor,
    stop: watch::Receiver<bool>,
) -> Result<()> {
    let (Source { client, member, registry }, told) = (source, monitor.clone());
    let patience = Patience::new(settings.patience, move |error| told.fail(error));
    let open = || async {
        let topic = Topic::look_up(&client, &settings.topic).await?;
        pending::latest(&registry, settings).await?;
        let starts = Vec::from_iter(topic.offsets.iter().map(|it| it.log_start));
        let progress = Progress::new(settings.topic.clone(), topic.description.topic_id.clone(), &starts);
        let schema = json!({ "type": "struct", "schema-id": 0, "fields": Columns::new().fields() });
        let (table, version) = lake.open_or_create(&settings.table, schema, &progress).await?;
        topic::check_id(&topic.description, &version.progress)?;
        let mut group = Group::new(member.clone(), settings, &version.metadata.location)?;
        group.join().await?;
        Ok((topic, table, group))
    };
    // At the start, a refused login is a mistake and no outage.
    let unless_denied = |opened: Result<_>| match opened {
        Err(error) if error.kind() != ErrorKind::Denied => Err(error),
        other => Ok(other),
    };
    let (topic, table, group) = patience.repeat(|| async { unless_denied(open().await) }).await??;

    let (upkeep, turns) = watch::channel(());
    let mut tasks = JoinSet::new();
    tasks.spawn(Upkeep::new(table.clone(), settings.clone(), monitor.clone()).run(turns));
    let goals = topic.offsets.iter().map(|it| (it.partition, it.last_stable_offset)).collect();
    let mut writer = Writer {
        client,
        registry,
        table,
        group,
        settings,
        monitor,
        patience,
        goals,
        upkeep,
        warned: Default::default(),
        stop,
    };
    let ended = writer.run().await;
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
