//! Replaces the batches in Raft's appends by references, and the references by loaded bytes, as the links do.
//!
//! A simulated message keeps the leader's bytes beside its references. They only serve to judge the loader's bytes.

use flowstone_parcels::Reference;
use flowstone_replication::{GroupMessage, PeerBody};
use flowstone_storage::EntryBody;

use crate::World;
use crate::names::broker_id;
use crate::world::queue::Event;

/// An entry that travels as a reference.
#[derive(Clone, Copy)]
pub(crate) struct Referred {
    /// Index of the message among those that are sent together.
    message: usize,
    /// Index of the entry in that message.
    entry: usize,
    reference: Reference,
}

impl World {
    /// Returns the references that the broker `from` sends in place of batches.
    pub(crate) fn refer(&mut self, from: usize, to: usize, messages: &[GroupMessage]) -> Vec<Referred> {
        let mut all = Vec::new();
        let Some(it) = self.parcels.carriers.get_mut(&from).filter(|it| it.sender.has_places()) else { return all };
        let mut broken = None;
        for (message, sent) in messages.iter().enumerate() {
            let PeerBody::Append { entries, .. } = &sent.message.body else { continue };
            for (entry, sent) in entries.iter().enumerate() {
                let EntryBody::Batch(batch) = &sent.body else { continue };
                let Some(reference) = it.sender.reference(broker_id(to), batch) else { continue };
                let Reference { parcel, section, position, .. } = reference;
                if !it.loaded.contains(&(parcel, to)) {
                    broken = Some("that it has not loaded");
                } else if !it.referred.insert((parcel, section, position, to)) {
                    broken = Some("for the second time");
                }
                all.push(Referred { message, entry, reference });
            }
        }
        if let Some(how) = broken {
            self.fail(&format!("parcels: broker {} is sent a reference {how}", broker_id(to)));
        }
        all
    }

    /// Returns the event with which messages arrive.
    pub(crate) fn arrival(from: usize, to: usize, messages: Vec<GroupMessage>, referred: Vec<Referred>) -> Event {
        if referred.is_empty() {
            return Event::Deliver { from, to, messages };
        }
        Event::Act(Box::new(move |world| world.resolve_and_deliver(from, to, messages, referred)))
    }

    fn resolve_and_deliver(&mut self, from: usize, to: usize, messages: Vec<GroupMessage>, referred: Vec<Referred>) {
        if self.brokers[to].is_paused {
            return self.held[to].push(Self::arrival(from, to, messages, referred));
        }
        let mut delivered = Vec::new();
        for (number, mut message) in messages.into_iter().enumerate() {
            let mut is_whole = true;
            for it in referred.iter().filter(|it| it.message == number) {
                is_whole &= self.resolve(to, &mut message, it);
            }
            if !is_whole {
                self.counts.parcel_references_lost += 1;
                strip_entries(&mut message);
            }
            // Raft must also get by without the stripped append.
            if is_whole || !self.random.one_in(4) {
                delivered.push(message);
            }
        }
        self.deliver(from, to, delivered);
    }

    /// Puts the loader's bytes into an entry. Returns false if the loader does not have them.
    fn resolve(&mut self, to: usize, message: &mut GroupMessage, referred: &Referred) -> bool {
        let Referred { entry, reference, .. } = *referred;
        let loaded = self.parcels.carriers.get_mut(&to).and_then(|it| it.loader.resolve(&reference));
        self.note("reference", &[to as u64, u64::from(loaded.is_some())], || {
            format!("broker {}: {reference:?}, found: {}", broker_id(to), loaded.is_some())
        });
        let (Some(loaded), PeerBody::Append { entries, .. }) = (loaded, &mut message.message.body) else {
            return false;
        };
        // A real link checks the batch's CRC. That is not relied on: another batch has a valid CRC too.
        if !matches!(&entries[entry].body, EntryBody::Batch(sent) if *sent == loaded) {
            self.fail(&format!("parcels: broker {} resolves {reference:?} to other bytes", broker_id(to)));
            return false;
        }
        entries[entry].body = EntryBody::Batch(loaded);
        self.counts.parcel_references += 1;
        self.counts.parcel_references_in_later_sections += u64::from(reference.section > 0);
        self.counts.parcel_references_in_moves += u64::from(!self.groups[self.group_of(message.tp)].leaving.is_empty());
        true
    }
}

/// Turns an append into the empty one that would follow it. A follower that lacks the entries rejects that at once.
fn strip_entries(message: &mut GroupMessage) {
    if let PeerBody::Append { previous_index, previous_term, entries, .. } = &mut message.message.body
        && let Some(last) = std::mem::take(entries).pop()
    {
        (*previous_index, *previous_term) = (last.index, last.term);
    }
}
