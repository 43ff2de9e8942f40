//! The call `parcels.load`: its way to a loader, the loader's gets, and the answer's way back.

use std::time::Duration;

use flowstone_parcels::{Answer, Load, Loading, ParcelId};
use flowstone_protocol::BrokerId;

use super::process::Process;
use crate::World;
use crate::names::{broker_id, broker_index};
use crate::network::Node;

/// A call that has no answer yet.
#[derive(Clone, Copy)]
struct Call {
    sender: Process,
    loader: usize,
    parcel: ParcelId,
}

impl World {
    /// Sends the call. If the network loses it or its answer, the sender hears nothing.
    pub(super) fn call_loader(&mut self, broker: usize, loader: BrokerId, load: &Load) {
        let call = Call { sender: self.process_of(broker), loader: broker_index(loader), parcel: load.parcel() };
        if self.brokers[call.loader].running.is_none() {
            return self.answer_load(call, Answer::Failed);
        }
        let load = Load::from_bytes(&load.to_bytes()).expect("a sender's load is well-formed");
        if let Some(takes) = self.travel_time(broker, call.loader) {
            self.in_process(self.process_of(call.loader), takes, move |world| world.begin_load(call, load));
        }
    }

    fn begin_load(&mut self, call: Call, load: Load) {
        let Some(it) = self.parcels.carriers.get_mut(&call.loader) else { return };
        match it.loader.begin(load) {
            Ok(loading) => {
                let course = self.draw_course();
                self.in_process(self.process_of(call.loader), course.takes, move |world| {
                    let answer = if course.succeeds { world.finish_load(call, loading) } else { Answer::Failed };
                    world.answer_load(call, answer);
                });
            }
            Err(answer) => {
                self.counts.parcel_loads_refused += 1;
                self.answer_load(call, answer);
            }
        }
    }

    fn finish_load(&mut self, Call { loader, parcel, .. }: Call, loading: Loading) -> Answer {
        let parts: Option<Vec<_>> = loading.ranges().into_iter().map(|range| self.get_range(parcel, range)).collect();
        let opened = match parts.ok_or(Answer::Failed).and_then(|parts| loading.open(&parts)) {
            Ok(opened) => opened,
            Err(answer) => return answer,
        };
        let now = self.now_on(loader);
        self.parcels.carriers.entry(loader).and_modify(|it| it.loader.keep(opened, now));
        // A section is needed for moments only, so a fault at a random time would seldom hit one.
        if self.is_mishap() && self.random.one_in(2) {
            let after = self.random.micros(1, 2_000);
            self.later(after, move |world| world.forget_sections(loader));
        }
        Answer::Loaded
    }

    fn answer_load(&mut self, Call { sender, loader, parcel }: Call, answer: Answer) {
        self.note("loaded", &[loader as u64, parcel.get() as u64, answer.code().into()], || {
            format!("broker {}: {parcel}: {answer:?}", broker_id(loader))
        });
        let Some(takes) = self.travel_time(loader, sender.broker) else { return };
        self.in_process(sender, takes, move |world| {
            let now = world.now_on(sender.broker);
            let Some(it) = world.parcels.carriers.get_mut(&sender.broker) else { return };
            it.loaded.extend((answer == Answer::Loaded).then_some((parcel, loader)));
            it.sender.answered(parcel, broker_id(loader), answer, now);
        });
    }

    fn travel_time(&mut self, from: usize, to: usize) -> Option<Duration> {
        Some(self.network.deliveries(Node::Broker(from), Node::Broker(to), self.now).once()? - self.now)
    }
}
