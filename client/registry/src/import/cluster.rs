//! Reads the registry of another Flowstone cluster through its brokers.
//!
//! Unlike a URL, this shows which settings are a subject's own, and which schemas were deleted on purpose.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use flowstone_client::ErrorCode;
use flowstone_client::schemas::{
    AlterSettings, GetSchema, Guid, ListSubjects, RegisterSchema, SchemaVersion, Schemas, Settings, Source, Subject,
};
use futures::future::join_all;

use super::report::{Item, Report};
use super::settings::change;
use super::source::{AT_ONCE, Key, Version};
use crate::error::{Error, ErrorKind};

/// The end of a registry's refusal of an id that was deleted on purpose. It lacks this for an id that it has lost.
/// With other words nothing would be deleted, and the tests of a whole standby would fail.
const PURGED: &str = "deleted permanently";
/// The subject of a registration that is only checked.
const TRIAL_SUBJECT: &str = "flowstone-mirror-trial";

#[derive(Debug)]
pub(super) struct OtherCluster {
    pub(super) schemas: Schemas,
    /// What the last read has found.
    listing: Listing,
    /// The schemas of the last read, so that each is fetched once.
    texts: HashMap<(i32, Guid), Source>,
}

/// All that a registry shows without the texts of its schemas.
#[derive(Debug, Default, PartialEq, Eq)]
struct Listing {
    subjects: Vec<Subject>,
    global: Settings,
    has_hidden: Option<bool>,
}

impl OtherCluster {
    pub(super) fn new(schemas: Schemas) -> Self {
        Self { schemas, listing: Listing::default(), texts: HashMap::new() }
    }

    /// Returns whether the last read has missed subjects that its user may not see, if the registry tells that.
    pub(super) fn has_hidden(&self) -> Option<bool> {
        self.listing.has_hidden
    }

    /// Returns true if the subjects and settings are known to be those of the last read.
    pub(super) async fn is_unchanged(&self) -> bool {
        self.list().await.is_ok_and(|listing| listing == self.listing)
    }

    async fn list(&self) -> flowstone_client::Result<Listing> {
        let (all, unused) = (|| ListSubjects::default().deleted(true), Listing::default());
        // Any other call would create the registry's topic.
        if !self.schemas.is_in_use().await? {
            return Ok(Listing { has_hidden: Some(false), ..unused });
        }
        let mut page = self.schemas.subject_page(all()).await?;
        if let Some(last) = page.subjects.last().filter(|_| page.has_more) {
            let rest = self.schemas.subjects(all().after(&last.name)).await?;
            page.subjects.extend(rest);
        }
        let global = self.schemas.settings(None).await?.own;
        Ok(Listing { subjects: page.subjects, global, has_hidden: page.has_hidden })
    }

    /// Returns the versions, sorted.
    pub(super) async fn read(&mut self) -> Result<Vec<Version>, Error> {
        self.listing = self.list().await.map_err(at_source)?;
        let listed = versions_of(&self.schemas, self.listing.subjects.iter().collect()).await.map_err(at_source)?;
        let ids: BTreeMap<i32, Guid> = listed.values().map(|it| (it.id, it.guid)).collect();
        self.texts.retain(|(id, guid), _| ids.get(id) == Some(guid));
        let new: Vec<(i32, Guid)> = ids.into_iter().filter(|it| !self.texts.contains_key(it)).collect();
        for new in new.chunks(AT_ONCE) {
            let asked: Vec<_> = new.iter().map(|(id, _)| self.schemas.get(GetSchema::by_id(*id))).collect();
            let answers = join_all(asked).await;
            for (name, answer) in new.iter().zip(answers) {
                self.texts.insert(*name, answer.map_err(at_source)?.source);
            }
        }
        let changed = || Error::new(ErrorKind::Unreachable, "the source's schemas have just changed");
        let versions = listed.into_iter().map(|(key, SchemaVersion { id, guid, deleted, .. })| {
            let source = self.texts.get(&(id, guid)).ok_or_else(changed)?.clone();
            Ok(Version { key, id, guid: Some(guid), source, deleted })
        });
        versions.collect()
    }

    /// Returns whether the source has deleted the version `here` of the destination permanently. A version that the
    /// source has lost must stay, since the destination may have the only copy. `is_copy` says whether the
    /// version is known to come from the source: a schema of the destination's own may have the same id by chance.
    pub(super) async fn has_purged(&self, here: &Version, is_copy: bool) -> Result<bool, Error> {
        if !self.schemas.is_in_use().await.map_err(at_source)? {
            return Ok(false);
        }
        match self.schemas.get(GetSchema::by_id(here.id).with_versions(true)).await {
            // Another subject keeps the schema, so no record becomes unreadable.
            Ok(schema) => Ok(Some(schema.guid) == here.guid
                && self.has_hidden() == Some(false)
                && !schema.versions.is_empty()
                && !schema.versions.iter().any(|it| (&it.subject, it.version) == (&here.key.0, here.key.1))),
            Err(error) if error.code() == ErrorCode::UnknownSchema => {
                Ok(error.message().contains(PURGED) && (is_copy || self.had(here).await))
            }
            Err(error) if error.code() == ErrorCode::PermissionDenied => Ok(false),
            Err(error) => Err(at_source(error)),
        }
    }

    /// Returns true if a deleted id is known to have had this schema. A registry would take it back only for that one.
    async fn had(&self, version: &Version) -> bool {
        let trial = RegisterSchema::new(TRIAL_SUBJECT, version.source.clone()).id(version.id).import(true);
        self.schemas.register(trial.validate_only(true)).await.is_ok()
    }

    /// Returns the changes that give the destination the settings of the last read. It has the settings `global`, and
    /// the subjects `present`.
    pub(super) fn settings(
        &self,
        global: Settings,
        present: &[Subject],
        report: &mut Report,
    ) -> Vec<(AlterSettings, Item)> {
        let mut changes = Vec::from_iter(change(None, global, self.listing.global));
        let [there, here] = [&self.listing.subjects[..], present]
            .map(|subjects| BTreeMap::from_iter(subjects.iter().map(|it| (it.name.as_str(), it.settings))));
        // A subject that had only settings leaves the source's list with them.
        let is_unset = |it: &&Subject| it.versions == 0 && self.has_hidden() == Some(false);
        let unset = present.iter().filter(is_unset).map(|it| it.name.as_str());
        for subject in BTreeSet::from_iter(there.keys().copied().chain(unset)) {
            match [&there, &here].map(|side| side.get(subject).copied().unwrap_or(Some(Settings::default()))) {
                [Some(wanted), Some(here)] => changes.extend(change(Some(subject), here, wanted)),
                [wanted, _] => {
                    let side = if wanted.is_none() { "source" } else { "destination" };
                    let why = format!("its settings are hidden at the {side}; allow `describe-configs` there");
                    report.settings_failures.push(Item::of(Some(subject), why));
                }
            }
        }
        changes.into_iter().map(|(request, item)| (request.force(true), item)).collect()
    }
}

/// Returns all versions of these subjects.
pub(super) async fn versions_of(
    schemas: &Schemas,
    subjects: Vec<&Subject>,
) -> flowstone_client::Result<BTreeMap<Key, SchemaVersion>> {
    let (single, several): (Vec<&Subject>, Vec<&Subject>) =
        subjects.into_iter().partition(|it| it.versions + it.deleted_versions <= 1);
    let mut versions: Vec<SchemaVersion> = single.into_iter().filter_map(|it| it.latest.clone()).collect();
    for subjects in several.chunks(AT_ONCE) {
        let asked: Vec<_> = subjects.iter().map(|it| schemas.versions(&it.name, true)).collect();
        for answer in join_all(asked).await {
            match answer {
                Err(error) if error.code() == ErrorCode::UnknownSubject => {}
                answer => versions.extend(answer?),
            }
        }
    }
    Ok(versions.into_iter().map(|it| ((it.subject.clone(), it.version), it)).collect())
}

fn at_source(error: flowstone_client::Error) -> Error {
    Error::from(error).context("at the source")
}
