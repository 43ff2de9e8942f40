//! Address book: the identities and addresses of other brokers, as far as this broker knows them.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flowstone_protocol::{BrokerId, DirectoryId};
use flowstone_usage::Side;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::generations::Generations;

/// Address and data directory of one broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerEntry {
    /// Address of the broker's peer listener, as `host:port`. If it is empty, the address is unknown and no connection
    /// is opened.
    pub address: String,
    /// Id of the data directory with which the broker is registered. `None` if unknown; Raft streams from the broker
    /// are then refused.
    pub directory: Option<DirectoryId>,
}

/// Address book of all brokers to which this broker may connect. The entries come from the cluster metadata, from the
/// seed brokers, and from brokers that announce their own address.
///
/// The peer network applies every change immediately. If a broker's address changes, the network connects to the new
/// address. If a broker's registered data directory changes, the network ends that broker's streams.
#[derive(Clone, Debug)]
pub struct PeerBook {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// Address and data directory of each broker. Locked for single reads and changes only, never while waiting.
    entries: Mutex<HashMap<BrokerId, PeerEntry>>,
    /// Registered address and incarnation id of each broker. The incarnation id changes with every restart. The lock is
    /// held only briefly, never while waiting.
    processes: Mutex<HashMap<BrokerId, RegisteredProcess>>,
    /// Whether each registered broker is in this one's rack. Locked like `processes`.
    sides: Mutex<HashMap<BrokerId, Side>>,
    generations: Generations,
    /// Number of changes so far. Readers compare it to find out whether anything has changed.
    version: AtomicU64,
    changed: watch::Sender<u64>,
}

/// Incarnation id and address with which a broker is registered. The incarnation id changes with every restart.
#[derive(Debug, PartialEq, Eq)]
struct RegisteredProcess {
    incarnation: u64,
    address: String,
}

impl Default for PeerBook {
    fn default() -> Self {
        let inner = Inner {
            entries: Mutex::new(HashMap::new()),
            processes: Mutex::default(),
            sides: Mutex::default(),
            generations: Generations::default(),
            version: AtomicU64::new(0),
            changed: watch::Sender::new(0),
        };
        Self { inner: Arc::new(inner) }
    }
}

impl PeerBook {
    /// Returns an address book without any brokers.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a broker, or replaces its address and data directory.
    pub fn set(&self, broker: BrokerId, entry: PeerEntry) {
        self.change(|entries| entries.insert(broker, entry.clone()).as_ref() != Some(&entry));
    }

    /// Changes a broker's address but not its data directory. Adds the broker if it is unknown.
    pub fn set_address(&self, broker: BrokerId, address: &str) {
        self.change(|entries| {
            let entry = entries.entry(broker).or_insert_with(|| PeerEntry { address: String::new(), directory: None });
            let is_new = entry.address != address;
            address.clone_into(&mut entry.address);
            is_new
        });
    }

    /// Stores the address and data directory id that another broker has announced for itself. An already known
    /// directory id is not overwritten, because the id registered in the cluster metadata takes precedence.
    pub fn introduce(&self, broker: BrokerId, address: &str, directory: DirectoryId) {
        self.change(|entries| {
            let entry = entries.entry(broker).or_insert_with(|| PeerEntry { address: String::new(), directory: None });
            let is_new = entry.address != address || entry.directory.is_none();
            address.clone_into(&mut entry.address);
            entry.directory.get_or_insert(directory);
            is_new
        });
    }

    /// Records the incarnation and address with which `broker` is registered. Open Raft streams from any other
    /// incarnation of that broker are closed.
    pub fn set_registered_process(&self, broker: BrokerId, incarnation: u64, address: &str) {
        let start = RegisteredProcess { incarnation, address: address.to_owned() };
        self.change(|_| {
            let mut processes = self.inner.processes.lock();
            let is_new = processes.get(&broker) != Some(&start);
            processes.insert(broker, start);
            is_new
        });
    }

    /// Records whether `broker` is in this broker's rack.
    pub fn set_side(&self, broker: BrokerId, side: Side) {
        self.change(|_| self.inner.sides.lock().insert(broker, side).unwrap_or_default() != side);
    }

    /// Returns whether `broker` is in this broker's rack.
    pub fn side_of(&self, broker: BrokerId) -> Side {
        self.inner.sides.lock().get(&broker).copied().unwrap_or_default()
    }

    /// Resets the address of `broker` in the address book to the address with which it is registered. Called when
    /// `broker` opens a Raft stream to the local broker. Does nothing unless `incarnation` is the incarnation id with
    /// which `broker` is registered.
    ///
    /// This corrects the address book in the following case:
    ///
    /// 1. `broker` does not answer for a while.
    /// 2. A second process starts elsewhere on a copy of the broker's data directory, and announces its own address.
    /// 3. The original process returns, but the address book still has the address of the second process.
    pub fn heard(&self, broker: BrokerId, incarnation: u64) {
        let processes = self.inner.processes.lock();
        let registered = processes.get(&broker).filter(|start| start.incarnation == incarnation);
        let address = registered.map(|start| start.address.clone());
        drop(processes);
        if let Some(address) = address {
            self.set_address(broker, &address);
        }
    }

    /// Returns the incarnation id with which a broker is registered, or `None` if it is unknown. The incarnation id
    /// identifies one run of the broker's process, and changes with every restart.
    pub fn incarnation_of(&self, broker: BrokerId) -> Option<u64> {
        self.inner.processes.lock().get(&broker).map(|start| start.incarnation)
    }

    /// Removes a broker. Its streams end, and no new connection to it is opened.
    pub fn remove(&self, broker: BrokerId) {
        self.inner.processes.lock().remove(&broker);
        self.inner.sides.lock().remove(&broker);
        self.change(|entries| entries.remove(&broker).is_some());
    }

    /// Returns the address and data directory of a broker. Returns `None` if the broker is unknown.
    pub fn get(&self, broker: BrokerId) -> Option<PeerEntry> {
        self.inner.entries.lock().get(&broker).cloned()
    }

    /// Returns all brokers in this address book, sorted by id.
    pub fn all(&self) -> Vec<(BrokerId, PeerEntry)> {
        let mut all: Vec<_> = self.inner.entries.lock().iter().map(|(id, entry)| (*id, entry.clone())).collect();
        all.sort_by_key(|(id, _)| *id);
        all
    }

    /// Returns the number of brokers in this address book.
    pub fn count(&self) -> usize {
        self.inner.entries.lock().len()
    }

    /// Returns the generations of the brokers' data directories.
    pub fn generations(&self) -> &Generations {
        &self.inner.generations
    }

    /// Returns the number of changes to this address book so far.
    pub fn version(&self) -> u64 {
        self.inner.version.load(Ordering::Acquire)
    }

    /// Returns a receiver that is notified whenever this address book changes.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.inner.changed.subscribe()
    }

    fn change(&self, apply: impl FnOnce(&mut HashMap<BrokerId, PeerEntry>) -> bool) {
        let mut entries = self.inner.entries.lock();
        if apply(&mut entries) {
            let version = self.inner.version.fetch_add(1, Ordering::AcqRel) + 1;
            self.inner.changed.send_replace(version);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watchers_are_notified_only_of_changes() {
        let book = PeerBook::new();
        let mut watch = book.watch();
        let entry = PeerEntry { address: "a:1".to_owned(), directory: Some(DirectoryId::new(7)) };
        book.set(BrokerId::new(1), entry.clone());
        assert!(watch.has_changed().expect("open"));
        watch.mark_unchanged();
        book.set(BrokerId::new(1), entry);
        book.set_address(BrokerId::new(1), "a:1");
        book.remove(BrokerId::new(2));
        assert!(!watch.has_changed().expect("open"));
        book.introduce(BrokerId::new(1), "a:1", DirectoryId::new(8));
        assert!(!watch.has_changed().expect("open"), "the directory that is registered counts");
        book.set_address(BrokerId::new(1), "a:2");
        assert!(watch.has_changed().expect("open"));
        assert_eq!(book.get(BrokerId::new(1)).expect("known").directory, Some(DirectoryId::new(7)));
        book.set_address(BrokerId::new(3), "c:1");
        book.introduce(BrokerId::new(3), "c:1", DirectoryId::new(9));
        assert_eq!(book.get(BrokerId::new(3)).expect("known").directory, Some(DirectoryId::new(9)));
        assert_eq!(book.version(), 4);
    }

    #[test]
    fn registered_start_restores_its_address() {
        let book = PeerBook::new();
        let address = |broker| book.get(BrokerId::new(broker)).map(|known| known.address);
        book.set_registered_process(BrokerId::new(1), 7, "a:1");
        book.set_address(BrokerId::new(1), "copy:1");
        book.heard(BrokerId::new(1), 8);
        assert_eq!(address(1).as_deref(), Some("copy:1"), "one that is not registered yet may have moved");
        book.heard(BrokerId::new(1), 7);
        assert_eq!(address(1).as_deref(), Some("a:1"));
        book.heard(BrokerId::new(2), 7);
        assert_eq!(address(2), None);
    }
}
