//! The check: compares all kept backups with the store's listing, and reads the suspects.
//!
//! Backups have the partitions' catalogs, so no partition is asked. Two rules keep it from finding losses that are none:
//! - It lists objects after it has read the index, so every object of these backups was put before the listing.
//! - It reads the index again at the end, since a sweep may have deleted the objects of a backup that has expired.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::losses::{AtRisk, LISTED_MAX, Losses, Suspect};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{ClusterId, Error, TopicPartition};
use flowstone_storage::{ArchivedObject, ObjectName};

use super::contents::Contents;
use super::watch::Findings;
use crate::backup::controller::Controller;
use crate::backup::index::{clusters, list_own};
use crate::backup::manifest::Summary;
use crate::backup::verify;
use crate::names;
use crate::read::ReadFault;

/// Objects, by a partition that has or had them.
type Used = BTreeMap<(TopicPartition, ObjectName), ArchivedObject>;

/// Runs a check after the one that may be running, and updates the status. `reported` are further suspects.
pub(crate) async fn check(controller: &Controller, mut reported: Vec<ArchivedObject>) -> Result<(), Error> {
    let watch = &controller.watch;
    let _alone = watch.checking.lock().await;
    let own = controller.check()?;
    watch.is_asked.store(false, Ordering::Relaxed);
    reported.extend(watch.reported.take());
    let checked = try_check(controller, own, &reported).await;
    let error = checked.as_ref().err().map(|error| error.message.clone());
    let mut status = controller.status.lock();
    if let Some(error) = &error {
        reported.into_iter().for_each(|object| watch.reported.add(object));
        watch.check_soon();
        if status.check_error.is_none() {
            tracing::warn!(error, "cannot check the archive for lost files; trying again");
        }
    } else {
        status.checked_at = Some(controller.env().now());
    }
    status.check_error = error;
    checked
}

async fn try_check(controller: &Controller, own: ClusterId, reported: &[ArchivedObject]) -> Result<(), Error> {
    let suspects = read_suspects(controller, reported).await?;
    let mut survey = Survey { names: suspects.iter().map(|it| it.object.name).collect(), ..Survey::default() };
    for backup in list_own(controller.store(), own).await? {
        survey.compare(controller, &backup).await?;
    }

    // No backup may end between this and the new findings, or it would be called complete without a judgement.
    let _turn = controller.turn().await;
    let (old, kept) = (controller.losses.get(), list_own(controller.store(), own).await?);
    // Without any backup, nothing shows which objects the partitions have.
    let is_blind = kept.is_empty() && !old.is_empty();
    let last_backup = controller.with_table(|table| table.archive().last_backup());
    let doubted_through = old.doubted_through.or(is_blind.then_some(last_backup)).filter(|it| *it >= survey.whole);
    let mut newest = None;
    for backup in &kept {
        let is_new = !survey.lacks.contains_key(&backup.id);
        survey.vanished.extend((is_new && backup.lacks_manifest()).then_some(backup.id));
        if is_new || newest.is_none() {
            let contents = Contents::read(controller.store(), backup.id).await?;
            if doubted_through.is_none() || !is_new {
                survey.judge(&contents);
            }
            newest.get_or_insert(contents);
        }
    }
    let mut findings = controller.with_table(|table| survey.conclude(table, &kept, newest.as_ref(), suspects));
    let new = Losses { doubted_through, ..Losses::clone(&findings.basis) };
    controller.cluster().confirm_store().await?;
    match (old.objects, new.objects) {
        (before, objects) if objects > before => {
            tracing::error!(objects, "the archive has lost objects; `flowstone archive status` names their records");
        }
        (1.., 0) => tracing::info!("the archive has all objects that partitions need again"),
        _ => {}
    }
    if new.damaged_backups > old.damaged_backups {
        let backups = new.damaged_backups;
        tracing::warn!(backups, "backups lack files; `flowstone backup list` names them");
    }
    findings.basis = controller.losses.replace(old, new).await?;
    findings.awaits_backup |= doubted_through.is_some();
    if findings.awaits_backup || findings.basis.objects > 0 {
        controller.hasten_backup(false);
    }
    if findings.lost.is_empty() {
        controller.status.lock().repair_error = None;
    } else {
        controller.watch.repair_due.notify_one();
    }
    *controller.watch.findings.lock() = Some(findings);
    controller.show(kept.iter());
    Ok(())
}

/// Returns the known and the `reported` suspects that are still faulty. Stores the new ones at once, so that replicas
/// keep their records during the rest of the check.
async fn read_suspects(controller: &Controller, reported: &[ArchivedObject]) -> Result<Vec<Suspect>, Error> {
    let known = controller.losses.get();
    let after_backup = controller.with_table(|table| table.archive().last_backup());
    let all: Vec<Suspect> =
        known.suspects.iter().copied().chain(reported.iter().map(|it| Suspect { object: *it, after_backup })).collect();
    let (mut faulty, mut seen) = (Vec::new(), BTreeSet::new());
    for suspect in all {
        let object = suspect.object;
        if faulty.len() == LISTED_MAX || !seen.insert(object.name) {
            continue;
        }
        match verify::check(controller.store(), controller.env(), object, Some(object.bytes), true).await {
            Ok(()) => {}
            Err(ReadFault::Store(error)) => return Err(error.into()),
            Err(_) => faulty.push(suspect),
        }
    }
    let added: Vec<Suspect> = faulty.iter().filter(|it| !known.suspects.contains(it)).copied().collect();
    if !added.is_empty() {
        controller.cluster().confirm_store().await?;
        let old = controller.losses.get();
        let mut new = Losses { suspects: faulty.clone(), ..Losses::clone(&old) };
        controller.with_table(|table| {
            let used = added.iter().flat_map(|it| users(table, &it.object).into_iter().map(|tp| (tp, it.object)));
            new.add_at_risk(used.map(|(tp, object)| at_risk(tp, &object)));
        });
        controller.losses.replace(old, new).await?;
    }
    Ok(faulty)
}

/// Returns the partitions whose catalogs may have `object`: its own, and those that were restored from it.
fn users(table: &MetadataTable, object: &ArchivedObject) -> Vec<TopicPartition> {
    let TopicPartition { topic: id, partition } = object.name.tp;
    let archived = table.topics().filter(|topic| table.is_archived(topic) && topic.partition(partition).is_some());
    let using = archived.filter(|topic| topic.id == id || topic.origins.iter().any(|origin| origin.topic == id));
    using.map(|topic| TopicPartition::new(topic.id, partition)).collect()
}

fn at_risk(tp: TopicPartition, object: &ArchivedObject) -> AtRisk {
    AtRisk { tp, first: object.first(), end: object.end, objects: 1 }
}

/// What a check has found so far.
#[derive(Default)]
struct Survey {
    /// The sizes of the objects of each cluster whose folder was listed.
    listings: BTreeMap<ClusterId, BTreeMap<ObjectName, u64>>,
    /// The objects that are missing or damaged.
    names: BTreeSet<ObjectName>,
    /// Those of them that backups name.
    named: Used,
    lacks: BTreeMap<BackupId, Option<String>>,
    /// The backups without a manifest, and what is wrong with the own files of the others.
    vanished: BTreeSet<BackupId>,
    faults: BTreeMap<BackupId, String>,
    /// Number of the newest backup that has all partitions and was compared with the listing; 0 for none.
    whole: u64,
}

impl Survey {
    async fn compare(&mut self, controller: &Controller, backup: &Summary) -> Result<(), Error> {
        let store = controller.store();
        let contents = Contents::read(store, backup.id).await?;
        self.vanished.extend(backup.lacks_manifest().then_some(backup.id));
        let folders: BTreeSet<ClusterId> = contents.objects.iter().map(|(_, object)| object.name.cluster).collect();
        let unlisted: Vec<ClusterId> = folders.into_iter().filter(|it| !self.listings.contains_key(it)).collect();
        for cluster in unlisted {
            let exists = cluster == backup.id.cluster || clusters(store).await?.contains(&cluster);
            let files = if exists { store.list(&names::objects(cluster)).await? } else { Vec::new() };
            let sizes = files.iter().filter_map(|file| Some((names::parse_object(&file.key)?, file.bytes)));
            self.listings.insert(cluster, sizes.collect());
        }
        for (_, object) in &contents.objects {
            if self.listings[&object.name.cluster].get(&object.name) != Some(&object.bytes) {
                self.names.insert(object.name);
            }
        }
        if backup.missing == 0 && contents.fault.is_none() {
            self.whole = self.whole.max(backup.id.number);
        }
        self.judge(&contents);
        Ok(())
    }

    fn judge(&mut self, contents: &Contents) {
        self.lacks.insert(contents.id, contents.lack(&self.names));
        let fault = contents.fault.clone().filter(|_| !self.vanished.contains(&contents.id));
        self.faults.extend(fault.map(|fault| (contents.id, fault)));
        self.named.extend(contents.among(&self.names).into_iter().map(|(tp, object)| ((tp, object.name), object)));
    }

    /// Decides which of the lost objects the partitions still need. `newest` is the first of the `kept` backups.
    fn conclude(
        mut self,
        table: &MetadataTable,
        kept: &[Summary],
        newest: Option<&Contents>,
        mut suspects: Vec<Suspect>,
    ) -> Findings {
        self.lacks.retain(|id, _| kept.iter().any(|backup| backup.id == *id));
        let readable = newest.filter(|newest| newest.fault.is_none());
        let mut needed: Used = match readable {
            Some(newest) => newest.among(&self.names).into_iter().map(|(tp, it)| ((tp, it.name), it)).collect(),
            None => self.named.clone(),
        };
        let mut awaits_backup = newest.is_some() && readable.is_none();
        let named: BTreeSet<ObjectName> = self.named.keys().chain(needed.keys()).map(|(_, name)| *name).collect();
        // A suspect that no backup names may have entered a catalog since the partition's last cut.
        suspects.retain(|Suspect { object, after_backup }| {
            if named.contains(&object.name) {
                return true;
            }
            let mut uncut = users(table, object);
            uncut.retain(|tp| readable.and_then(|it| it.cut_in.get(tp)).is_none_or(|cut_in| cut_in <= after_backup));
            needed.extend(uncut.iter().map(|tp| ((*tp, object.name), *object)));
            awaits_backup |= !uncut.is_empty();
            !uncut.is_empty()
        });
        let damaged_backups = u32::try_from(self.lacks.values().flatten().count()).unwrap_or(u32::MAX);
        let mut basis = Losses { suspects, damaged_backups, ..Losses::default() };
        basis.add_at_risk(needed.iter().map(|((tp, _), object)| at_risk(*tp, object)));
        self.named.retain(|key, _| !needed.contains_key(key));
        let mut lost: BTreeMap<_, Vec<ArchivedObject>> = BTreeMap::new();
        for (objects, is_needed) in [(needed, true), (self.named, false)] {
            for ((tp, _), object) in objects {
                lost.entry((tp, is_needed)).or_default().push(object);
            }
        }
        // Backups and partitions share files.
        let objects: BTreeSet<ObjectName> = lost.values().flatten().map(|object| object.name).collect();
        let files: BTreeSet<&String> = kept.iter().filter_map(|backup| self.faults.get(&backup.id)).collect();
        let missing = (objects.len() + files.len()) as u64;
        let Self { names, lacks, vanished, .. } = self;
        Findings { basis: Arc::new(basis), names, lost, lacks, vanished, missing, awaits_backup }
    }
}
