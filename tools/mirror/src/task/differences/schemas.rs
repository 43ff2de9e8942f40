//! Compares the schema registries of two clusters whose histories have parted.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::Client;
use flowstone_client::schemas::{ListSubjects, SchemaVersion, Settings, Subject};

use super::{Comparer, Failure};
use crate::differences::Differences;
use crate::source::Cluster;

/// What a registry shows without its versions.
#[derive(Default)]
struct Registry {
    subjects: BTreeMap<String, Subject>,
    global: Settings,
}

impl Comparer {
    pub(super) async fn compare_schemas(
        &self,
        standby: &Client,
        cluster: &Cluster,
        found: &mut Differences,
    ) -> Result<(), Failure> {
        if !self.file.everything && self.file.registry.is_none() {
            return Ok(());
        }
        let source =
            self.source.client(cluster, self.timeout).await?.ok_or("set `from.server` in the copier's file")?;
        let here = registry(standby).await?;
        let there = registry(&source).await?;

        // A registry that the file names by its URL may share the destination with others.
        let is_whole = self.file.registry.is_none();
        let own = here.subjects.keys().filter(|_| is_whole);
        for name in there.subjects.keys().chain(own).collect::<BTreeSet<_>>() {
            let ours = here.subjects.get(name);
            let theirs = there.subjects.get(name);
            if ours.map(summary) != theirs.map(summary) {
                compare_versions(&versions(standby, ours).await?, &versions(&source, theirs).await?, found);
            }
            if is_whole && ours.zip(theirs).is_some_and(|(ours, theirs)| ours.settings != theirs.settings) {
                found.returning.push(format!("other settings of subject {name}"));
            }
        }
        if is_whole && here.global != there.global {
            found.returning.push("other global settings of schemas".to_owned());
        }
        Ok(())
    }
}

/// Returns the standby's versions that the source lacks, also the deleted ones: those still decode records.
pub(in crate::task) async fn only_at_standby(standby: &Client, source: &Client) -> Result<Vec<SchemaVersion>, Failure> {
    let here = registry(standby).await?;
    let there = registry(source).await?;
    let mut found = Vec::new();
    for (name, ours) in &here.subjects {
        let theirs = there.subjects.get(name);
        if Some(summary(ours)) != theirs.map(summary) {
            let known = versions(source, theirs).await?;
            let own = versions(standby, Some(ours)).await?;
            found.extend(own.into_iter().filter(|version| !known.iter().any(|other| is_same(version, other))));
        }
    }
    Ok(found)
}

async fn registry(client: &Client) -> Result<Registry, Failure> {
    let schemas = client.schemas();
    // Any other call would create the registry's topic.
    if !schemas.is_in_use().await? {
        return Ok(Registry::default());
    }
    let subjects = schemas.subjects(ListSubjects::default().deleted(true)).await?;
    Ok(Registry {
        subjects: subjects.into_iter().map(|subject| (subject.name.clone(), subject)).collect(),
        global: schemas.settings(None).await?.own,
    })
}

/// Returns what differs between two subjects if their versions do.
fn summary(subject: &Subject) -> (u32, u32, Option<(i32, [u8; 16])>) {
    let latest = subject.latest.as_ref().map(|latest| (latest.version, latest.guid.bytes()));
    (subject.versions, subject.deleted_versions, latest)
}

async fn versions(client: &Client, subject: Option<&Subject>) -> Result<Vec<SchemaVersion>, Failure> {
    let Some(subject) = subject else { return Ok(Vec::new()) };
    Ok(client.schemas().versions(&subject.name, true).await?)
}

fn is_same(one: &SchemaVersion, other: &SchemaVersion) -> bool {
    one.version == other.version && one.guid == other.guid
}

fn compare_versions(ours: &[SchemaVersion], theirs: &[SchemaVersion], found: &mut Differences) {
    let shown = |of: &SchemaVersion| format!("version {} of subject {}, with the id {}", of.version, of.subject, of.id);
    for version in ours.iter().filter(|version| !version.deleted) {
        if !theirs.iter().any(|other| is_same(version, other)) {
            found.only_standby.push(shown(version));
        }
    }
    for version in theirs.iter().filter(|version| !version.deleted) {
        match ours.iter().find(|other| is_same(version, other)) {
            Some(copy) if copy.deleted => {
                found.returning.push(format!("{}, which the standby has deleted", shown(version)))
            }
            Some(_) => {}
            None => found.only_source.push(shown(version)),
        }
    }
}
