//! Shows the archive's state, takes and verifies backups, and restores from them.
//!
//! A change answers when its work is done, however long that takes. The work goes on if the connection is closed.

use std::num::NonZeroU64;

use flowstone_client::Archive;
use flowstone_client::archive::{ListBackups, ReleaseHold, RestoreCluster, RestoreTopic, VerifyBackup};
use flowstone_notation::moment::parse_span;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::answers::ok;
use super::asking::{given, read};
use crate::call::Call;
use crate::failure::Failure;
use crate::response::json;
use crate::route::Answer;

/// A name or an id that is not empty. gRPC's calls take an empty one for a default, such as this cluster.
#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Name(String);

impl TryFrom<String> for Name {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if text.is_empty() { Err("a name or id is empty") } else { Ok(Self(text)) }
    }
}

impl From<Name> for String {
    fn from(name: Name) -> Self {
        name.0
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FreshStart {
    #[serde(default)]
    confirmed: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Adoption {
    cluster: Name,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Check {
    #[serde(default, deserialize_with = "given")]
    cluster: Option<Name>,
    #[serde(default, deserialize_with = "given")]
    backup: Option<NonZeroU64>,
    #[serde(default)]
    read: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TopicRestore {
    #[serde(default, deserialize_with = "given")]
    cluster: Option<Name>,
    #[serde(default, deserialize_with = "given")]
    backup: Option<NonZeroU64>,
    #[serde(default, deserialize_with = "given", rename = "as")]
    new_name: Option<Name>,
    #[serde(default)]
    with_groups: bool,
    #[serde(default)]
    beyond_limits: bool,
    #[serde(default, deserialize_with = "given")]
    at: Option<i64>,
    #[serde(default)]
    read: bool,
    #[serde(default)]
    skip_lost: bool,
    #[serde(default)]
    without_erasures: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterRestore {
    cluster: Name,
    #[serde(default, deserialize_with = "given")]
    backup: Option<NonZeroU64>,
    #[serde(default, deserialize_with = "given")]
    at: Option<i64>,
    #[serde(default)]
    read: bool,
    #[serde(default)]
    skip_lost: bool,
    #[serde(default)]
    without_erasures: bool,
}

fn archive(call: &Call) -> Result<Archive, Failure> {
    Ok(call.client()?.archive())
}

/// Answers with the result of a change, and says whether it was only a dry run.
fn changed(result: &impl Serialize, dry_run: bool) -> Answer {
    let mut answer = json!(result);
    answer["dry_run"] = dry_run.into();
    ok(&answer)
}

pub(super) async fn status(call: Call) -> Answer {
    ok(&read(archive(&call)?.status()).await?)
}

pub(super) async fn enable(call: Call) -> Answer {
    call.has_no_body().await?;
    let (archive, dry_run) = (archive(&call)?, call.is_dry_run()?);
    changed(&if dry_run { archive.plan_enable().await } else { archive.enable().await }?, dry_run)
}

pub(super) async fn start_afresh(call: Call) -> Answer {
    let (archive, dry_run) = (archive(&call)?, call.is_dry_run()?);
    let FreshStart { confirmed } = call.json().await?;
    changed(&if dry_run { archive.plan_start_afresh().await } else { archive.start_afresh(confirmed).await }?, dry_run)
}

pub(super) async fn adopt(call: Call) -> Answer {
    let (archive, dry_run) = (archive(&call)?, call.is_dry_run()?);
    let Adoption { cluster: Name(cluster) } = call.json().await?;
    changed(&if dry_run { archive.plan_adopt(&cluster).await } else { archive.adopt(&cluster).await }?, dry_run)
}

pub(super) async fn list(call: Call) -> Answer {
    call.has_no_empty(&["cluster", "topic"])?;
    let retention = call.query.text("retention")?.map(parse_span).transpose().map_err(Failure::invalid)?;
    let which = call.query.text("cluster")?.into_iter().fold(ListBackups::new(), ListBackups::cluster);
    let which = call.query.text("topic")?.into_iter().fold(which, ListBackups::topic);
    let which = retention.into_iter().fold(which, ListBackups::retention);
    ok(&read(archive(&call)?.list_backups_with(which)).await?)
}

pub(super) async fn create(call: Call) -> Answer {
    call.has_no_body().await?;
    Ok(json(StatusCode::CREATED, &archive(&call)?.create_backup().await?))
}

pub(super) async fn verify(call: Call) -> Answer {
    let Check { cluster, backup, read } = call.json().await?;
    let which = cluster.into_iter().fold(VerifyBackup::new().read(read), VerifyBackup::cluster);
    let which = backup.map(NonZeroU64::get).into_iter().fold(which, VerifyBackup::backup);
    ok(&archive(&call)?.verify_backup(which).await?)
}

pub(super) async fn release(call: Call) -> Answer {
    call.has_no_body().await?;
    let dry_run = call.is_dry_run()?;
    let release = ReleaseHold::new(call.name("hold")).force(call.query.flag("force")?).validate_only(dry_run);
    changed(&archive(&call)?.release_hold(release).await?, dry_run)
}

pub(super) async fn restore_topic(call: Call) -> Answer {
    let dry_run = call.is_dry_run()?;
    let TopicRestore { cluster, backup, new_name, with_groups, beyond_limits, at, read, skip_lost, without_erasures } =
        call.json().await?;
    let restore = RestoreTopic::new(call.name("topic")).with_groups(with_groups).validate_only(dry_run);
    let restore = restore.beyond_limits(beyond_limits);
    let restore = at
        .into_iter()
        .fold(restore.read(read).skip_lost(skip_lost).without_erasures(without_erasures), RestoreTopic::at);
    let restore = cluster.into_iter().fold(restore, RestoreTopic::cluster);
    let restore = backup.map(NonZeroU64::get).into_iter().fold(restore, RestoreTopic::backup);
    let restore = new_name.into_iter().fold(restore, RestoreTopic::new_name);
    changed(&archive(&call)?.restore_topic(restore).await?, dry_run)
}

pub(super) async fn restore_cluster(call: Call) -> Answer {
    let (dry_run, ClusterRestore { cluster, backup, at, read, skip_lost, without_erasures }) =
        (call.is_dry_run()?, call.json().await?);
    let restore = RestoreCluster::new(cluster)
        .read(read)
        .skip_lost(skip_lost)
        .without_erasures(without_erasures)
        .validate_only(dry_run);
    let restore = at.into_iter().fold(restore, RestoreCluster::at);
    let restore = backup.map(NonZeroU64::get).into_iter().fold(restore, RestoreCluster::backup);
    changed(&archive(&call)?.restore_cluster(restore).await?, dry_run)
}
