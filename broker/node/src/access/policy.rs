//! Holds this broker's current access rules, such as ACLs, together with the audit log and the quota usage. All
//! requests share them.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, Guard};
use flowstone_broker_net::sockets::origin::Origin;
use flowstone_coordination::access::{AccessRules, Mode};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::audit::Audit;
use super::quotas::{Brake, Quotas};
use super::recent::Recent;
use super::user_counters::UserMetrics;

/// State that all permission checks on this broker share: the access rules, the audit log and the quota usage.
#[derive(Debug)]
pub(super) struct Policy {
    /// Copy of the access rules in the cluster metadata. Permission checks read it without a lock, so they can run
    /// while the metadata is locked.
    rules: ArcSwap<AccessRules>,
    /// Notifies subscribers after the broker's access rules were replaced.
    changes: watch::Sender<()>,
    /// Whether all listeners enforce permissions as a precaution. True while the broker has not yet read the cluster
    /// setting `security.access`, which normally decides this.
    is_cautious: AtomicBool,
    /// Whether an ACL or a quota in `rules` depends on the client's address.
    names_addresses: AtomicBool,
    /// Whether `rules` has a quota. Each request asks several times, and this is cheaper than loading the rules.
    has_quotas: AtomicBool,
    pub(super) audit: Arc<Audit>,
    pub(super) quotas: Arc<Quotas>,
    pub(super) users: UserMetrics,
    /// The failed logins of stored users with a password: the principal, its address and the reason.
    pub(super) failed_logins: Mutex<Recent<(String, Option<IpAddr>, &'static str)>>,
    /// The milliseconds for which each limit has paused each principal.
    pub(super) slowdowns: Mutex<Recent<(String, Brake)>>,
}

impl Policy {
    /// Creates a policy with no access rules yet. If `is_cautious` is set, permissions are enforced on all connections
    /// until [`Self::trust_rules`] is called.
    pub(super) fn new(audit: Arc<Audit>, is_cautious: bool) -> Self {
        Self {
            rules: ArcSwap::default(),
            changes: watch::Sender::new(()),
            is_cautious: AtomicBool::new(is_cautious),
            names_addresses: AtomicBool::new(false),
            has_quotas: AtomicBool::new(false),
            audit,
            quotas: Arc::default(),
            users: UserMetrics::default(),
            failed_logins: Mutex::default(),
            slowdowns: Mutex::default(),
        }
    }

    /// Returns the current access rules, such as ACLs. Do not hold the result across an `await`.
    pub(super) fn rules(&self) -> Guard<Arc<AccessRules>> {
        self.rules.load()
    }

    pub(super) fn names_addresses(&self) -> bool {
        self.names_addresses.load(Ordering::Acquire)
    }

    pub(super) fn has_quotas(&self) -> bool {
        self.has_quotas.load(Ordering::Acquire)
    }

    pub(super) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns the access mode for the connection `origin`: permissions are not checked, violations are only recorded,
    /// or permissions are enforced.
    pub(super) fn mode(&self, rules: &AccessRules, origin: &Origin) -> Mode {
        if origin.is_exposed || self.is_cautious.load(Ordering::Acquire) { Mode::Enforce } else { rules.mode() }
    }

    /// Copies the access rules from the cluster metadata. If they have changed, notifies all open client streams.
    pub(super) fn refresh(&self, table: &Published<MetadataTable>) {
        // Storing under the metadata's lock keeps a slow caller from replacing newer rules by older ones.
        let has_changed = table.with(|table| {
            let has_changed = !Arc::ptr_eq(&self.rules.load(), table.access());
            if has_changed {
                let rules = table.access();
                let names_addresses = rules.acls().any(|acl| acl.host.is_some())
                    || rules.quotas().iter().any(|quota| quota.entity.starts_with("Ip:"));
                self.names_addresses.store(names_addresses, Ordering::Release);
                self.has_quotas.store(rules.has_quotas(), Ordering::Release);
                self.rules.store(Arc::clone(rules));
            }
            has_changed
        });
        if has_changed {
            self.changes.send_replace(());
        }
    }

    /// Lets the setting `security.access` decide from now on whether permissions are enforced. Until then, the broker
    /// may enforce them as a precaution. Call this once the broker's cluster metadata is up to date.
    pub(super) fn trust_rules(&self) {
        self.is_cautious.store(false, Ordering::Release);
    }
}
