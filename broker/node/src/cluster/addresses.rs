//! Keeps the addresses and identities of the other brokers up to date. A starting broker first takes them from the list
//! of initial voters. It then asks the seed brokers, and finally follows the cluster metadata.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use flowstone_broker_net::peer::{PeerBook, PeerEntry, PeerIdentity, PeerNetwork};
use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::peer::{HelloResponse, KnownBroker};
use flowstone_protocol::{BrokerId, Error, Offset};
use flowstone_usage::Side;
use futures::future::BoxFuture;

use super::bootstrap::{MetadataMember, SeedResponse};
use super::identity_file::IdentityFile;

/// Interval at which the seed brokers are asked for the addresses of other brokers.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Adds the broker `member` to the address book. Connections from `member` are then accepted even before it has
/// registered with the controller. Used at startup, for the brokers that are listed in this broker's data directory or
/// in the controller's response to its registration.
pub fn enter(book: &PeerBook, member: &MetadataMember) {
    let entry = PeerEntry { address: member.peer_address.clone(), directory: Some(member.directory) };
    book.set(member.broker, entry);
}

/// Result of probing an address with a `Hello` request.
enum Probe {
    /// No broker answered the `Hello` request at the probed address.
    NoAnswer,
    /// The broker at the address has no cluster, or belongs to a different one.
    OtherCluster,
    /// The broker at the probed address belongs to this cluster. Holds that broker's response, and the list of brokers
    /// that it knows.
    Member(Box<SeedResponse>, Vec<KnownBroker>),
}

/// Polls the seed brokers for the other brokers' addresses and stores them in `book`, until the task is aborted. A
/// broker needs this when it cannot reach the controller at any known address. The closure `hello` sends a `Hello`
/// request to an address.
pub async fn discover_addresses<H, A>(
    seeds: Vec<String>,
    own_address: String,
    book: PeerBook,
    hello: H,
    me: PeerIdentity,
) where
    H: Fn(String) -> A,
    A: Future<Output = Result<HelloResponse, Error>>,
{
    loop {
        let mut confirmed = HashMap::new();
        let mut unconfirmed = HashMap::new();
        let ask = async |address: &String| {
            let answer = hello(address.clone()).await.ok();
            let Some((heard, response)) =
                answer.and_then(|answer| Some((SeedResponse::from_message(&answer)?, answer)))
            else {
                return Probe::NoAnswer;
            };
            // Answers of brokers without this cluster are not used.
            let is_member = heard.bootstrap_record.as_ref().map(|record| record.cluster) == me.cluster;
            if is_member { Probe::Member(Box::new(heard), response.brokers) } else { Probe::OtherCluster }
        };
        for seed in seeds.iter().filter(|seed| **seed != own_address) {
            let Probe::Member(heard, brokers) = ask(seed).await else { continue };
            unconfirmed.extend(brokers.into_iter().map(|known| (BrokerId::new(known.broker_id), known.peer_address)));
            confirmed.insert(heard.broker, (heard.peer_address, heard.directory));
        }
        // A broker's own answer takes precedence over what other brokers say about it:
        //
        // - If all brokers returned at new addresses, they still know only each other's old ones.
        // - Only the broker itself reports its data directory. This broker refuses connections from directories that it
        //   does not know, and the leader of the metadata may have joined after everything that was applied here.
        unconfirmed
            .retain(|broker, address| !confirmed.contains_key(broker) && *broker != me.broker && !address.is_empty());
        for (broker, address) in &unconfirmed {
            match ask(address).await {
                Probe::Member(heard, _) if heard.broker == *broker => {
                    confirmed.insert(heard.broker, (heard.peer_address, heard.directory));
                }
                // A different broker uses this address now.
                Probe::Member(..) | Probe::OtherCluster => {}
                Probe::NoAnswer => book.set_address(*broker, address),
            }
        }
        for (broker, (address, directory)) in &confirmed {
            if *broker != me.broker && !address.is_empty() {
                book.introduce(*broker, address, *directory);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Copies the brokers' addresses from the metadata into the address book until aborted.
#[inline(never)]
pub fn follow(
    table: Published<MetadataTable>,
    network: Weak<PeerNetwork>,
    book: PeerBook,
    me: BrokerId,
    identity_file: Arc<IdentityFile>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut changes = table.changes();
        // Metadata offset of the last change, with the number of the last metadata recovery. Offsets from before and after
        // a recovery are not comparable.
        let mut seen: Option<(i64, Offset)> = None;
        // Brokers as the metadata last described them. Only differences are copied, because a broker may have announced a
        // newer address itself.
        let mut applied: HashMap<BrokerId, (PeerEntry, u64)> = HashMap::new();
        loop {
            changes.borrow_and_update();
            let changed = table.with(|table| {
                let at = (table.recovery(), table.brokers_changed_at());
                if seen == Some(at) || table.bootstrap_record().is_none() {
                    return None;
                }
                let others = table.brokers().filter(|broker| broker.id != me);
                let entries: HashMap<BrokerId, (PeerEntry, u64)> = others
                    .map(|broker| {
                        let entry =
                            PeerEntry { address: broker.peer_address.clone(), directory: Some(broker.directory) };
                        (broker.id, (entry, broker.incarnation))
                    })
                    .collect();
                Some((at, entries))
            });
            if let Some((at, entries)) = changed {
                table.with(|table| sides(table, me)).into_iter().for_each(|(broker, side)| book.set_side(broker, side));
                for (broker, news) in entries.iter().filter(|(broker, news)| applied.get(broker) != Some(news)) {
                    let (entry, incarnation) = news;
                    book.set(*broker, entry.clone());
                    book.set_registered_process(*broker, *incarnation, &entry.address);
                }
                // Only decommissioned brokers are removed from the address book. Another unregistered broker may be about
                // to register: for the first time, or again after a metadata recovery that lost its registration.
                for (broker, entry) in book.all() {
                    if !entries.contains_key(&broker)
                        && table.with(|table| was_removed(table, broker, &entry))
                        && let Some(network) = network.upgrade()
                    {
                        network.forget(broker);
                    }
                }
                applied = entries;
                seen = Some(at);
                // The list is persisted so that after a start the brokers find each other before they can read the
                // metadata.
                let brokers = table.with(registered);
                if let Err(error) =
                    identity_file.change(move |cluster_identity| cluster_identity.brokers = brokers).await
                {
                    tracing::warn!(
                        error,
                        "cannot store the list of brokers: check that the data directory is writable"
                    );
                }
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    })
}

/// Returns whether each registered broker is in the rack of broker `me`.
fn sides(table: &MetadataTable, me: BrokerId) -> Vec<(BrokerId, Side)> {
    let own = table.broker(me).map_or("", |broker| &broker.rack);
    table.brokers().map(|broker| (broker.id, Side::between(own, &broker.rack))).collect()
}

/// Returns all registered brokers with their data directories. Returns an empty list in a single-broker cluster.
fn registered(table: &MetadataTable) -> Vec<MetadataMember> {
    // A single broker does not need the list, and would have to flush it to disk.
    if table.brokers().count() <= 1 {
        return Vec::new();
    }
    let brokers = table.brokers().map(|broker| MetadataMember {
        broker: broker.id,
        directory: broker.directory,
        replica: broker.metadata_replica,
        peer_address: broker.peer_address.clone(),
    });
    brokers.collect()
}

/// Returns whether the address book entry `entry` belongs to a broker that was decommissioned.
fn was_removed(table: &MetadataTable, broker: BrokerId, entry: &PeerEntry) -> bool {
    entry.directory.is_some_and(|directory| table.removed(directory) == Some(broker))
}
