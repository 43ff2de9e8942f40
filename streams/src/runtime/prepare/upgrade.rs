//! Lets a version of an app take over from the one in the manifest, or refuses it. A refusal writes nothing.
//!
//! What is checked in shuffles and changelogs stays true only if no process of the earlier version runs. So such a change,
//! and the change of format, wait until the group has no other member.

use std::time::Duration;

use flowstone_client::{Client, Record};
use tokio::time::Instant;

use super::{RETRY_AFTER, leftovers};
use crate::engine::OwnedRecord;
use crate::error::{Error, ErrorKind, Result};
use crate::layout::Layout;
use crate::manifest::Manifest;
use crate::manifest::change::{self, Holder};
use crate::manifest::placement::{self, Fitting, PARTITIONERS};
use crate::plan::manifest_topic;
use crate::runtime::lookups::newest_records;

const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// A process that has stopped keeps its place for its session timeout. The coordinator gets this much more to remove it.
const EXPIRY_MARGIN: Duration = Duration::from_secs(3);
/// Longest wait for a look that the app can do without.
const LOOK_TIMEOUT: Duration = Duration::from_secs(1);

async fn read_manifest(client: &Client, app: &str) -> Result<Manifest> {
    Manifest::of(newest_records(client, &manifest_topic(app), 0).await?.iter().map(OwnedRecord::raw))
}

/// Returns whether the process must compare itself with the manifest again. Returns false if the manifest cannot be read.
pub(in crate::runtime) async fn is_outdated(client: &Client, layout: &Layout) -> bool {
    let stored = tokio::time::timeout(LOOK_TIMEOUT, read_manifest(client, &layout.plan.name)).await;
    matches!(stored, Ok(Ok(stored)) if stored.outdates(layout))
}

/// Compares the app with its manifest, and adds what is new. Sets the layout's partitioners, generation and version.
/// `instance` is this process's name in the group.
pub(super) async fn take_over(client: &Client, layout: &mut Layout, instance: &str) -> Result<()> {
    let plan = layout.plan.clone();
    let (stored, is_exclusive) = wait_for_others(client, layout, instance).await?;
    let mut fitting = Fitting::new();
    for (name, store) in placement::doubted(&stored, layout) {
        tracing::info!("app `{}` reads `{}` to see where the keys of its state lie", plan.name, store.changelog);
        fitting.insert(name.clone(), leftovers::fitting(client, store).await?);
    }
    placement::place(&stored, layout, &fitting)?;
    for leftover in change::leftovers(&stored, layout) {
        match leftovers::count(client, &plan.name, &leftover.topic, &leftover.holder).await? {
            0 => {}
            records => return Err(leftover.refusal(layout, records)),
        }
    }
    (layout.generation, layout.version) = (stored.generation, stored.app.version + u64::from(is_exclusive));
    let records = stored.with(layout).records_since(&stored);
    if !records.is_empty() {
        let (topic, producer) = (manifest_topic(&plan.name), client.producer().build().await?);
        for (key, value) in records {
            producer.send(Record::to(&topic).partition(0).key(key).value(value)).await?;
        }
        producer.close(WRITE_TIMEOUT).await?;
    }
    warn_of_missing_records(client, &stored, layout).await;
    Ok(())
}

/// Returns the manifest, and whether the app's change excludes the earlier version.
///
/// The manifest is read after each look at the group. If a member is a process of this version, its change is seen then.
async fn wait_for_others(client: &Client, layout: &mut Layout, instance: &str) -> Result<(Manifest, bool)> {
    let plan = layout.plan.clone();
    let (app, patience) = (&plan.name, plan.settings.session_timeout.saturating_add(EXPIRY_MARGIN));
    // The number of the group's other members at the last look, and the time of the first look.
    let mut others = None::<(usize, Instant)>;
    loop {
        let stored = read_manifest(client, app).await?;
        let change = exclusive_change(&stored, layout)?;
        let is_exclusive = change.is_some();
        let of_format = || "its state must get the format with corrections".to_owned();
        let Some(why) = change.or_else(|| stored.has_earlier_format().then(of_format)) else {
            return Ok((stored, false));
        };
        match others {
            Some((0, _)) => return Ok((stored, is_exclusive)),
            Some((count, since)) if since.elapsed() >= patience => {
                let message = format!(
                    "app `{app}` cannot start beside the {count} other process(es) in its group, because {why}. Stop all \
                     processes of the other version first"
                );
                return Err(Error::new(ErrorKind::Setup, message));
            }
            Some(_) => tokio::time::sleep(RETRY_AFTER).await,
            None => {}
        }
        let members = leftovers::group(client, app).await?.map(|group| group.members).unwrap_or_default();
        let count = members.iter().filter(|member| member.instance_id != instance).count();
        if count > 0 && others.is_none() {
            tracing::info!("app `{app}` has changed, and waits up to {patience:?} for its other processes to leave");
        }
        others = Some((count, others.map_or_else(Instant::now, |(_, since)| since)));
    }
}

/// Returns a change for which no process of the earlier version may run, as a clause.
///
/// # Errors
/// The app cannot go on in any case.
fn exclusive_change(stored: &Manifest, layout: &mut Layout) -> Result<Option<String>> {
    change::check(stored, layout)?;
    let doubted = placement::doubted(stored, layout);
    let at_best = doubted.iter().map(|(name, _)| ((*name).clone(), PARTITIONERS.to_vec())).collect();
    placement::place(stored, layout, &at_best)?;
    let left = change::leftovers(stored, layout).into_iter().map(|leftover| leftover.change);
    let placed = doubted.iter().map(|(name, _)| format!("the keys of store `{name}` may belong into other partitions"));
    let follower = change::new_follower(stored, layout)
        .map(|name| format!("the new store `{name}` needs each change of its table"));
    Ok(left.chain(placed).chain(follower).next())
}

/// Tells the log of records that the app has gone past.
async fn warn_of_missing_records(client: &Client, stored: &Manifest, layout: &Layout) {
    let (plan, app) = (&layout.plan, &layout.plan.name);
    for table in change::late_tables(stored, layout) {
        tracing::warn!(
            "the new table `{table}` begins at the position of app `{app}` in that topic, and lacks the keys before it; \
             `flowstone streams reset {app}` makes the app read all again"
        );
    }
    // STORED(0.2.0): Its apps have left shuffles without a look at them.
    let is_left = |topic: &&String| !stored.reads(topic) && plan.inputs.iter().all(|input| input.topic != **topic);
    for topic in stored.topics.iter().filter(|topic| topic.ends_with(".shuffle")).filter(is_left) {
        let counted = leftovers::count(client, app, topic, &Holder::Shuffle(None));
        if let Ok(Ok(records @ 1..)) = tokio::time::timeout(LOOK_TIMEOUT, counted).await {
            tracing::warn!(
                "an earlier version of app `{app}` has left {records} record(s) in `{topic}`, which no step reads. A version \
                 with that shuffle processes them, and `flowstone topic delete {topic}` gives them up"
            );
        }
    }
}
