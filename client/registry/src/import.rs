//! Copies another registry's schemas into a Flowstone cluster, with their ids, GUIDs, versions and settings.
//!
//! An import first makes a [`Plan`], which changes nothing and has all conflicts. It can be repeated. It never replaces
//! a schema, and deletes one permanently only after a Flowstone source has.

mod cluster;
mod order;
mod origin;
mod removed;
mod report;
mod settings;
mod source;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicI32, Ordering};

use flowstone_client::schemas::{
    AlterSettings, DeleteVersions, GetSchema, ListSubjects, RegisterSchema, SchemaVersion, Schemas, Subject,
};
use flowstone_client::{Client, ErrorCode};
use futures::future::{BoxFuture, join_all};

use self::cluster::{OtherCluster, versions_of};
use self::origin::Origin;
pub use self::report::{Item, Report};
use self::source::{AT_ONCE, Key, Version};
use crate::error::{Error, ErrorKind};
use crate::remote::Remote;

const HIDDEN: &str = "the source has subjects that its user may not see, so their schemas are missing; there, allow it \
                      `describe` and `describe-configs` on all subjects, and remove its denials";
/// Follows the text of a change that takes the id of another schema.
const REUSES_ID: &str = ", reusing the id of a permanently deleted schema, whose records are then read with this one";

/// Imports from one registry. Keep it for further imports: it does not compare a version twice.
#[derive(Debug)]
pub struct Importer {
    from: Origin,
    to: Schemas,
    /// Id of the destination's cluster.
    cluster: String,
    reuses_ids: bool,
    only_adds: bool,
    /// The versions, each with its id, that are known to come from the source.
    imported: BTreeSet<(Key, i32)>,
    /// The id up to which the destination is known to give out none.
    id_reserved: AtomicI32,
    /// Fingerprints of the versions that the last plan has found in both registries.
    equal: HashSet<u64>,
    /// The highest id in the last plan.
    id_listed: Option<i32>,
    /// The highest id that the source had given out before the last plan.
    id_given: Option<i32>,
    /// Whether the last plan has found nothing to change.
    is_settled: bool,
}

/// What an import would do.
#[derive(Debug)]
pub struct Plan {
    /// Its `changes` are those that would be made.
    pub report: Report,
    /// The versions to delete permanently, each before those that it refers to.
    purged: Vec<(Version, Item)>,
    /// Each after those that it refers to.
    versions: Vec<(Version, Item)>,
    settings: Vec<(AlterSettings, Item)>,
    /// The highest id that the source is known to have given out; 0 if there is none.
    id_max: i32,
}

impl Plan {
    /// Leaves out the changes of the versions `present`. With the destination's `subjects`, also leaves out their
    /// settings and the global ones.
    fn keep_additions(&mut self, present: &BTreeMap<Key, SchemaVersion>, subjects: Option<&[Subject]>) {
        let all = self.versions.len() + self.settings.len();
        self.versions.retain(|(version, _)| present.get(&version.key).is_none_or(|it| it.deleted == version.deleted));
        if let Some(subjects) = subjects {
            let is_new = |name: &String| subjects.iter().all(|it| it.name != *name);
            self.settings.retain(|(_, item)| item.subject.as_ref().is_some_and(is_new));
        }
        if let left @ 1.. = all - self.versions.len() - self.settings.len() {
            let why = "since the destination has clients of its own";
            self.report.notes.push(format!("{left} deletion(s) or change(s) of settings are not copied, {why}"));
        }
    }
}

/// How a version of the source stands to the destination.
enum Standing {
    /// Both have it. The number is its fingerprint.
    Equal(u64),
    /// This change brings it in step.
    Due(&'static str),
    /// The same, but its id has belonged to another schema.
    Reusing(&'static str),
    Conflict(String),
    Failed(String),
}

impl Importer {
    /// Creates the importer. Its user at the destination needs `alter` on the cluster, and `describe` on the subjects.
    pub fn new(from: Remote, to: &Client) -> Self {
        Self::reading(Origin::Url(Box::new(from)), to)
    }

    /// Creates an importer that makes the destination's registry a standby of the cluster `from`. It also copies the
    /// global mode, and permanent deletions.
    pub fn of_cluster(from: &Client, to: &Client) -> Self {
        Self::reading(Origin::Cluster(Box::new(OtherCluster::new(from.schemas()))), to)
    }

    /// Gives an importer from [`Self::of_cluster`] a newer client.
    pub fn renew(&mut self, from: &Client) {
        if let Origin::Cluster(cluster) = &mut self.from {
            cluster.schemas = from.schemas();
        }
    }

    /// Sets whether the destination has clients of its own. Its versions are then neither deleted nor undeleted, and an
    /// importer from [`Self::of_cluster`] gives settings only to new subjects.
    pub fn only_add(&mut self, only_adds: bool) {
        self.only_adds = only_adds;
    }

    fn reading(from: Origin, to: &Client) -> Self {
        Self {
            from,
            to: to.schemas(),
            cluster: to.cluster_id(),
            reuses_ids: false,
            only_adds: false,
            imported: BTreeSet::new(),
            id_reserved: AtomicI32::new(0),
            equal: HashSet::new(),
            id_listed: None,
            id_given: None,
            is_settled: false,
        }
    }

    /// Sets whether a version may take an id that another schema had here until it was deleted permanently. Records
    /// that were written with that one are then misread. By default, such a version is a conflict.
    pub fn reuse_ids(mut self, reuse: bool) -> Self {
        self.reuses_ids = reuse;
        self
    }

    /// Returns true if the source is known to have no id that the last plan lacked. This costs one small request, or a
    /// cluster's list of subjects.
    #[inline(never)]
    pub fn has_seen_all_ids(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            if let Origin::Cluster(cluster) = &self.from {
                return self.is_settled && cluster.is_unchanged().await;
            }
            // A registry counts an id before it stores the schema, so the highest one must have been listed too.
            self.id_given.is_some() && self.id_given == self.id_listed && self.probe().await == self.id_given
        })
    }

    async fn probe(&self) -> Option<i32> {
        self.from.highest_id(self.id_listed?).await
    }

    /// Compares the two registries, and changes nothing.
    ///
    /// # Errors
    /// If one of them cannot be used at all, or if both are the same.
    #[inline(never)]
    pub fn plan(&mut self, with_settings: bool) -> BoxFuture<'_, Result<Plan, Error>> {
        Box::pin(async move {
            (self.id_given, self.is_settled) = (None, false);
            let (id_given, mut report) = (self.probe().await, Report::default());
            let versions = self.read(&mut report).await?;
            self.id_listed = versions.iter().map(|it| it.id).max();
            let id_max = self.probe().await;
            report.has_hidden = self.from.hides_subjects(&versions, id_max).await;
            report.warnings.extend(report.has_hidden.then(|| HIDDEN.to_owned()));
            let names: BTreeSet<&String> = versions.iter().map(|it| &it.key.0).collect();
            (report.subjects, report.versions) = (names.len(), versions.len());
            let subjects = self.to.subjects(ListSubjects::default().deleted(true)).await?;
            let is_whole = matches!(self.from, Origin::Cluster(_));
            let compared: Vec<&Subject> = subjects.iter().filter(|it| is_whole || names.contains(&it.name)).collect();
            let mut present = versions_of(&self.to, compared).await?;
            let purged = if self.only_adds { Vec::new() } else { self.purged(&versions, &mut present).await? };
            let is_kept = |it: &SchemaVersion| !is_whole || present.contains_key(&(it.subject.clone(), it.version));
            let kept = Vec::from_iter(subjects.iter().filter(|it| it.latest.as_ref().is_some_and(is_kept)).cloned());
            present.retain(|(subject, _), _| names.contains(subject));
            let used: BTreeSet<String> = versions.iter().filter(|it| !it.deleted).map(|it| it.key.0.clone()).collect();

            let (here, imported) = ((&kept[..], &present), &self.imported);
            let noted = report.notes.len();
            let removed = removed::find(&versions, here, imported, id_max, &mut report);
            let of_destination = report.notes.split_off(noted);

            let id_max = id_max.max(self.id_listed).unwrap_or_default();
            let mut plan = Plan { report, purged, versions: Vec::new(), settings: Vec::new(), id_max };
            let mut imported = self.compare(versions, &present, &mut plan).await?;
            for SchemaVersion { subject, version, id, guid, .. } in removed {
                let source = self.to.get(GetSchema::by_id(id)).await?.source;
                let version = Version { key: (subject, version), id, guid: Some(guid), source, deleted: true };
                let item = version.item("delete, because the source has removed it".to_owned());
                imported.insert((version.key.clone(), id));
                plan.versions.push((version, item));
            }
            self.imported = imported;
            if with_settings {
                let report = &mut plan.report;
                plan.settings = match &self.from {
                    Origin::Url(remote) => settings::plan(remote, &self.to, used, &subjects, report).await?,
                    Origin::Cluster(cluster) => cluster.settings(self.to.settings(None).await?.own, &subjects, report),
                };
            }
            if self.only_adds {
                plan.keep_additions(&present, is_whole.then_some(&subjects[..]));
            }
            let changes = plan.purged.iter().chain(&plan.versions).map(|(_, item)| item);
            let changes = changes.chain(plan.settings.iter().map(|(_, item)| item));
            plan.report.changes = changes.cloned().collect();
            plan.report.left_out = plan.report.notes.clone();
            plan.report.notes.extend(of_destination);
            (self.id_given, self.is_settled) = (id_given, plan.report.changes.is_empty());
            Ok(plan)
        })
    }

    /// Makes the changes of a plan. One that is refused does not stop the others.
    ///
    /// # Errors
    /// If the destination cannot be used at all. Some changes may have been made.
    #[inline(never)]
    pub fn carry_out(&self, plan: Plan) -> BoxFuture<'_, Result<Report, Error>> {
        Box::pin(async move {
            let Plan { mut report, purged, versions, settings, id_max } = plan;
            report.changes.clear();
            // Records may name ids whose schemas the source has removed, or that cannot be imported.
            if id_max > self.id_reserved.load(Ordering::Relaxed) {
                match self.to.alter_settings(AlterSettings::new(None).reserve_ids_to(id_max)).await {
                    Ok(_) => self.id_reserved.store(id_max, Ordering::Relaxed),
                    Err(error) if error.is_retriable() => return Err(error.into()),
                    Err(error) => {
                        let why = format!("cannot reserve the source's ids up to {id_max}: {}", error.message());
                        report.failures.push(Item::of(None, why));
                    }
                }
            }
            for (version, item) in purged {
                match self.purge(&version).await {
                    Ok(()) => report.changes.push(item),
                    Err(error) if error.is_retriable() => return Err(error.into()),
                    Err(error) => report.warnings.push(format!("{item}: refused: {}", error.message())),
                }
            }
            let mut refused = BTreeSet::new();
            for (version, mut item) in versions {
                let refusal = match version.first_reference_in(&refused) {
                    Some(key) => Some(lacks(key)),
                    None => self.register(&version, false).await?,
                };
                match refusal {
                    Some(Standing::Conflict(why)) => report.conflicts.push(version.item(why)),
                    Some(Standing::Failed(why)) => report.failures.push(version.item(why)),
                    taken => {
                        if taken.is_some() && !item.text.ends_with(REUSES_ID) {
                            item.text += REUSES_ID;
                        }
                        report.changes.push(item);
                        continue;
                    }
                }
                refused.insert(version.key);
            }
            for (request, item) in settings {
                match self.to.alter_settings(request).await {
                    Ok(_) => report.changes.push(item),
                    Err(error) if error.is_retriable() => return Err(error.into()),
                    Err(error) => report.settings_failures.push(Item { text: error.message().to_owned(), ..item }),
                }
            }
            Ok(report)
        })
    }

    /// Stores a version, or only checks it. Returns `None` if the destination takes it, and no id is reused.
    async fn register(&self, version: &Version, validate_only: bool) -> Result<Option<Standing>, Error> {
        let asked = || request(version).validate_only(validate_only);
        match refusal(self.to.register(asked()).await.err())? {
            Some(Standing::Conflict(_)) if self.reuses_ids => {
                let refusal = refusal(self.to.register(asked().reuse_id(true)).await.err())?;
                Ok(refusal.or(Some(Standing::Reusing(addition(version)))))
            }
            refusal => Ok(refusal),
        }
    }

    /// Returns the source's versions, sorted.
    async fn read(&mut self, report: &mut Report) -> Result<Vec<Version>, Error> {
        let remote = match &mut self.from {
            Origin::Url(remote) => remote,
            Origin::Cluster(cluster) => return cluster.read().await,
        };
        let versions = source::read(remote, report).await?;
        if source::is_of_cluster(remote, &self.cluster).await {
            let what = format!("{remote} is the destination's own registry; give the URL of the source's");
            return Err(Error::new(ErrorKind::InvalidSettings, what));
        }
        if versions.is_empty() && report.failures.is_empty() {
            let text = "the source lists no schema; if it should, check its URL, and what its user may read";
            report.warnings.push(text.to_owned());
        }
        Ok(versions)
    }

    /// Takes the versions out of `present` that the source has deleted permanently, and returns them, newest first.
    async fn purged(
        &self,
        listed: &[Version],
        present: &mut BTreeMap<Key, SchemaVersion>,
    ) -> Result<Vec<(Version, Item)>, Error> {
        let Origin::Cluster(cluster) = &self.from else { return Ok(Vec::new()) };
        let listed: BTreeSet<(&Key, i32)> = listed.iter().map(|it| (&it.key, it.id)).collect();
        let mut extra = Vec::from_iter(present.clone().into_iter().filter(|(key, it)| !listed.contains(&(key, it.id))));
        extra.sort_by_key(|(_, it)| std::cmp::Reverse(it.id));
        let mut purged = Vec::new();
        for (key, here) in extra {
            let source = self.to.get(GetSchema::by_id(here.id)).await?.source;
            let version = Version { key, id: here.id, guid: Some(here.guid), source, deleted: true };
            if cluster.has_purged(&version, self.imported.contains(&(version.key.clone(), here.id))).await? {
                present.remove(&version.key);
                let item = version.item("delete permanently, as the source has".to_owned());
                purged.push((version, item));
            }
        }
        Ok(purged)
    }

    async fn purge(&self, version: &Version) -> flowstone_client::Result<()> {
        // This deletes it softly, and fails if its number belongs to another schema by now.
        self.to.register(request(version)).await?;
        let (subject, number) = &version.key;
        self.to.delete(DeleteVersions::one(subject, *number).permanent(true).import(true)).await.map(drop)
    }

    /// Adds each version to the plan, as a change, a conflict or a failure. Returns those that are not refused.
    async fn compare(
        &mut self,
        versions: Vec<Version>,
        present: &BTreeMap<Key, SchemaVersion>,
        plan: &mut Plan,
    ) -> Result<BTreeSet<(Key, i32)>, Error> {
        let (waves, unplaced) = order::waves(versions);
        plan.report.failures.extend(unplaced);
        // The versions that the destination cannot get, and those that it does not have yet.
        let (mut refused, mut missing, mut equal) = (BTreeSet::new(), BTreeSet::new(), HashSet::new());
        for wave in &waves {
            for versions in wave.chunks(AT_ONCE) {
                let asked: Vec<_> =
                    versions.iter().map(|it| self.standing(it, present.get(&it.key), &refused, &missing)).collect();
                let standings = join_all(asked).await;
                for (version, standing) in versions.iter().zip(standings) {
                    // The number is taken only until the plan is carried out.
                    let is_freed = plan.purged.iter().any(|(purged, _)| purged.key == version.key);
                    let standing = if is_freed { Standing::Due(addition(version)) } else { standing? };
                    let more = if matches!(standing, Standing::Reusing(_)) { REUSES_ID } else { "" };
                    match standing {
                        Standing::Equal(fingerprint) => {
                            equal.insert(fingerprint);
                            plan.report.unchanged += 1;
                        }
                        Standing::Due(change) | Standing::Reusing(change) => {
                            missing.extend((!present.contains_key(&version.key)).then(|| version.key.clone()));
                            plan.versions.push((version.clone(), version.item(format!("{change}{more}"))));
                        }
                        Standing::Conflict(why) => {
                            refused.insert(version.key.clone());
                            plan.report.conflicts.push(version.item(why));
                        }
                        Standing::Failed(why) => {
                            refused.insert(version.key.clone());
                            plan.report.failures.push(version.item(why));
                        }
                    }
                }
            }
        }
        self.equal = equal;
        Ok(waves.into_iter().flatten().filter(|it| !refused.contains(&it.key)).map(|it| (it.key, it.id)).collect())
    }

    /// `here` is the destination's version with the same subject and number.
    async fn standing(
        &self,
        version: &Version,
        here: Option<&SchemaVersion>,
        refused: &BTreeSet<Key>,
        missing: &BTreeSet<Key>,
    ) -> Result<Standing, Error> {
        // The destination may have another schema under the name of that reference.
        if let Some(key) = version.first_reference_in(refused) {
            return Ok(lacks(key));
        }
        let added = Standing::Due(addition(version));
        // The destination cannot parse such a schema yet. It cannot have it either, so its place must be free.
        if version.first_reference_in(missing).is_some() {
            let taken = |what: &str| Standing::Conflict(format!("{what} belongs to another schema here"));
            return match self.to.get(GetSchema::by_id(version.id)).await {
                _ if here.is_some() => Ok(taken("the version")),
                Ok(_) => Ok(taken("the id")),
                Err(error) if error.code() == ErrorCode::UnknownSchema => Ok(added),
                Err(error) => Err(error.into()),
            };
        }
        let fingerprint = here.map(|here| fingerprint(version, here));
        let has_guid = here.is_some_and(|here| here.id == version.id && Some(here.guid) == version.guid);
        if !has_guid
            && !fingerprint.is_some_and(|it| self.equal.contains(&it))
            && let Some(standing) = self.register(version, true).await?
        {
            return Ok(standing);
        }
        let Some((here, fingerprint)) = here.zip(fingerprint) else { return Ok(added) };
        Ok(match (here.deleted, version.deleted) {
            (false, true) => Standing::Due("delete"),
            (true, false) => Standing::Due("undelete"),
            _ if version.guid.is_some() && !has_guid => Standing::Due("set the GUID"),
            _ => Standing::Equal(fingerprint),
        })
    }
}

fn addition(version: &Version) -> &'static str {
    if version.deleted { "add as deleted" } else { "add" }
}

fn request(version: &Version) -> RegisterSchema {
    let request = RegisterSchema::new(&version.key.0, version.source.clone()).version(version.key.1).id(version.id);
    version.guid.into_iter().fold(request, RegisterSchema::guid).import(true).deleted(version.deleted)
}

/// Converts the destination's refusal of one version. Fails if all others would be refused too.
fn refusal(error: Option<flowstone_client::Error>) -> Result<Option<Standing>, Error> {
    let Some(error) = error else { return Ok(None) };
    match error.code() {
        _ if error.is_retriable() => Err(error.into()),
        ErrorCode::PermissionDenied | ErrorCode::Unauthenticated => Err(error.into()),
        ErrorCode::SchemaChangeRefused => Ok(Some(Standing::Conflict(error.message().to_owned()))),
        _ => Ok(Some(Standing::Failed(error.message().to_owned()))),
    }
}

fn lacks((subject, version): Key) -> Standing {
    Standing::Failed(format!("it refers to version {version} of `{subject}`, which cannot be imported"))
}

/// Returns a number that changes if the version changes in either registry.
fn fingerprint(version: &Version, here: &SchemaVersion) -> u64 {
    let (source, mut hasher) = (&version.source, DefaultHasher::new());
    (&version.key, version.id, version.guid, here.id, here.guid).hash(&mut hasher);
    (source.format, &source.text, &source.references, &source.metadata, &source.rule_set).hash(&mut hasher);
    hasher.finish()
}
