//! The access rules that this broker applies at the moment, with the audit log and the quotas that all callers share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, Guard};
use flowstone_coordination::access::{AccessRules, Mode};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use tokio::sync::watch;

use super::audit::Audit;
use super::origin::Origin;
use super::quotas::Quotas;

/// Everything that a permission check needs besides the caller's identity.
#[derive(Debug)]
pub(super) struct Policy {
    /// The rules from the metadata. Checks read them here without a lock, also while they hold the metadata's lock.
    rules: ArcSwap<AccessRules>,
    /// Notified after `rules` was replaced.
    changes: watch::Sender<()>,
    /// Whether all listeners enforce permissions, because the broker has not read `security.access` yet.
    is_cautious: AtomicBool,
    pub(super) audit: Arc<Audit>,
    pub(super) quotas: Arc<Quotas>,
}

impl Policy {
    /// Creates a policy without rules. With `is_cautious`, it enforces permissions until [`Self::trust_rules`].
    pub(super) fn new(audit: Arc<Audit>, is_cautious: bool) -> Self {
        Self {
            rules: ArcSwap::default(),
            changes: watch::Sender::new(()),
            is_cautious: AtomicBool::new(is_cautious),
            audit,
            quotas: Arc::default(),
        }
    }

    /// Returns the current rules. Do not hold the result across an `await`.
    pub(super) fn rules(&self) -> Guard<Arc<AccessRules>> {
        self.rules.load()
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns whether permissions are ignored, observed or enforced on the connection `origin`.
    pub(super) fn mode(&self, rules: &AccessRules, origin: &Origin) -> Mode {
        if origin.is_exposed || self.is_cautious.load(Ordering::Acquire) { Mode::Enforce } else { rules.mode() }
    }

    /// Copies the rules from the metadata, and wakes all open streams if the rules have changed.
    pub(super) fn refresh(&self, table: &Published<MetadataTable>) {
        // Storing under the metadata's lock keeps a slow caller from replacing newer rules by older ones.
        let has_changed = table.with(|table| {
            let has_changed = !Arc::ptr_eq(&self.rules.load(), table.access());
            if has_changed {
                self.rules.store(Arc::clone(table.access()));
            }
            has_changed
        });
        if has_changed {
            self.changes.send_replace(());
        }
    }

    /// Lets `security.access` decide from now on. Call this once the metadata is up to date.
    pub(super) fn trust_rules(&self) {
        self.is_cautious.store(false, Ordering::Release);
    }
}
