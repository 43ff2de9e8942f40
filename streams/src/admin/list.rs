//! Finds the apps of a cluster by their manifests.

use serde::Serialize;

use super::app::StoredApp;
use super::{Access, Exit, Outcome, lag};
use crate::plan::{is_app_name, manifest_topic, sink_group};

#[derive(Debug, Serialize)]
pub struct Summary {
    pub app: String,
    pub members: usize,
    /// Records that the tasks have still to read, in sources and shuffles.
    pub lag: u64,
    pub sink_lag: u64,
}

/// Returns the apps by name. One that cannot be read is left out, with a warning.
pub async fn list(access: &Access) -> Outcome<Vec<Summary>> {
    let (mut apps, suffix) = (Vec::new(), manifest_topic(""));
    for topic in access.client.admin().list_topics().await? {
        let Some(name) = topic.name.strip_suffix(suffix.as_str()).filter(|name| is_app_name(name)) else { continue };
        match summary(access, name).await {
            Ok(summary) => apps.push(summary),
            Err(failure) if failure.exit == Exit::NotFound => {}
            Err(failure) if failure.exit == Exit::Unreachable => return Err(failure),
            Err(failure) => (access.say)(&format!("warning: `{name}` is left out: {}", failure.message)),
        }
    }
    apps.sort_by(|a, b| a.app.cmp(&b.app));
    Ok(apps)
}

async fn summary(access: &Access, name: &str) -> Outcome<Summary> {
    let app = StoredApp::open(access, name).await?;
    let group = match app.sinks().first().filter(|_| app.manifest.app.inputs.is_empty()) {
        Some((sink, _)) => access.group(&sink_group(name, sink)).await?,
        None => access.group(name).await?,
    };
    Ok(Summary {
        app: name.to_owned(),
        members: group.map_or(0, |group| group.members.len()),
        lag: lag::of_inputs(&app).await?.iter().map(|it| it.lag).sum(),
        sink_lag: lag::of_sinks(&app).await?.iter().map(|it| it.progress.lag).sum(),
    })
}
