//! [`Watch`]: what the controller's latest check has found, and which backups that makes partial.
//!
//! A *mark* is the end of [`Summary::partial`] that says so. Manifests store it, and it is replaced whenever a backup is
//! shown. So a backup is complete again once its files are back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::losses::Losses;
use flowstone_protocol::TopicPartition;
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{ArchivedObject, ObjectName};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::contents::Contents;
use crate::backup::manifest::{LOST, Manifest, Summary, UNCHECKED};
use crate::noticed::Noticed;
use crate::store::Store;

/// The result of a check.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The losses that the check has stored. The findings are outdated once the known losses differ.
    pub(crate) basis: Arc<Losses>,
    /// Names of all objects that are missing or damaged.
    pub(crate) names: BTreeSet<ObjectName>,
    /// Those objects, by the partitions that have or had them, and by whether these still need them.
    pub(crate) lost: BTreeMap<(TopicPartition, bool), Vec<ArchivedObject>>,
    /// What each checked backup lacks.
    pub(crate) lacks: BTreeMap<BackupId, Option<String>>,
    /// The checked backups that had no manifest.
    pub(crate) vanished: BTreeSet<BackupId>,
    /// Number of the objects in `lost`, and of the other backups' own files that are lost.
    pub(crate) missing: u64,
    /// Whether the next backup can tell more about the losses.
    pub(crate) awaits_backup: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// Held during a check. Take it before the controller's turn.
    pub(crate) checking: tokio::sync::Mutex<()>,
    /// `None` until this controller has ended a check. Nothing awaits while this is locked.
    pub(crate) findings: Mutex<Option<Findings>>,
    /// Suspects that brokers have reported, and that no check has read.
    pub(crate) reported: Noticed,
    pub(crate) is_asked: AtomicBool,
    pub(crate) repair_due: Notify,
}

impl Watch {
    pub(crate) fn check_soon(&self) {
        self.is_asked.store(true, Ordering::Relaxed);
    }

    /// Returns whether something waits for a check.
    pub(crate) fn is_due(&self) -> bool {
        self.is_asked.load(Ordering::Relaxed) || !self.reported.is_empty()
    }

    /// Returns whether the findings do not account for the `known` losses, or for the marks in `backups`.
    pub(crate) fn is_outdated(&self, known: &Arc<Losses>, backups: &[Summary]) -> bool {
        match &*self.findings.lock() {
            Some(findings) => {
                findings.basis != *known
                    || backups.iter().any(|it| it.lacks_manifest() != findings.vanished.contains(&it.id))
            }
            None => !known.is_empty() || backups.iter().any(Summary::is_marked),
        }
    }

    /// Returns whether a check could change what is said of the newest backup.
    pub(crate) fn is_open(&self, known: &Arc<Losses>) -> bool {
        known.objects > 0 || known.doubted_through.is_some() || self.is_outdated(known, &[])
    }

    pub(crate) async fn until_repair_is_due(&self) {
        self.repair_due.notified().await;
    }

    pub(crate) fn backup_ended(&self) {
        if self.findings.lock().as_ref().is_some_and(|findings| findings.awaits_backup) {
            self.check_soon();
        }
    }

    /// Drops the findings of a broker that is no longer the controller.
    pub(crate) fn forget(&self) {
        *self.findings.lock() = None;
    }

    /// Finds out whether a backup whose manifest is about to be written needs a lost file, and marks it and the earlier
    /// ones. So a cluster that reads the manifest after a disaster knows as much. The caller has the controller's turn.
    pub(crate) async fn judge_new(&self, store: &dyn Store, known: &Arc<Losses>, manifest: &mut Manifest) {
        let is_checked = || known.doubted_through.is_none() && !self.is_outdated(known, &[]);
        if !known.is_empty()
            && is_checked()
            && let Ok(contents) = Contents::of_manifest(store, manifest).await
        {
            self.add_backup(&contents);
        }
        // An unchecked mark on the earlier backups would let the newest complete one expire.
        if is_checked() {
            self.mark(known, &mut manifest.earlier);
        }
        self.mark(known, [&mut manifest.summary]);
    }

    /// Judges a new backup by the objects that are known to be lost.
    fn add_backup(&self, contents: &Contents) {
        if let Some(findings) = &mut *self.findings.lock() {
            findings.lacks.insert(contents.id, contents.lack(&findings.names));
            // An undeleted topic may need objects that were lost while no partition did.
            findings.awaits_backup |= !contents.among(&findings.names).is_empty();
            // Either there is one more damaged backup, or retention, a trim or a deletion has ended the loss.
            findings.awaits_backup |= findings.basis.objects > 0;
        }
    }

    /// Replaces the marks of `backups`. That of a lost manifest stays, since each reading of the index renews it.
    pub(crate) fn mark<'a>(&self, known: &Arc<Losses>, backups: impl IntoIterator<Item = &'a mut Summary>) {
        if is_injected(Bug::CompleteDespiteLoss) {
            return;
        }
        let findings = self.findings.lock();
        let lacks = findings.as_ref().filter(|findings| findings.basis == *known).map(|findings| &findings.lacks);
        for backup in backups.into_iter().filter(|it| !it.lacks_manifest()) {
            let mark = match lacks.and_then(|lacks| lacks.get(&backup.id)) {
                Some(lack) => lack.as_ref().map(|lack| format!("{LOST}{lack}")),
                None if known.is_empty() => continue,
                None => Some(UNCHECKED.to_owned()),
            };
            backup.set_mark(mark.as_deref());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::format_tests::summary;

    #[test]
    fn mark_follows_the_findings_and_is_unchecked_without_them() {
        let (watch, mut backup) = (Watch::default(), Summary { partial: "no leader".to_owned(), ..summary(1) });
        let id = backup.id;
        let lossy = Arc::new(Losses { damaged_backups: 1, ..Losses::default() });
        let find = |basis: &Arc<Losses>, lack: Option<&str>| {
            let lacks = [(id, lack.map(str::to_owned))].into();
            *watch.findings.lock() = Some(Findings { basis: Arc::clone(basis), lacks, ..Findings::default() });
        };
        let mut marked = |known: &Arc<Losses>| {
            watch.mark(known, [&mut backup]);
            backup.partial.clone()
        };
        assert_eq!(marked(&lossy), format!("no leader; {UNCHECKED}"));
        find(&lossy, Some("a file"));
        assert_eq!(marked(&lossy), "no leader; the archive has lost a file");
        find(&Arc::default(), None);
        assert_eq!(marked(&lossy), format!("no leader; {UNCHECKED}"));
        assert_eq!(marked(&Arc::default()), "no leader");
    }
}
