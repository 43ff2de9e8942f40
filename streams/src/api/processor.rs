//! Steps that a program writes itself, with state and timers for each key.

use std::sync::Arc;

use super::Stream;
use super::lineage::{NewStore, TimeUse};
use crate::engine::keyed_query;
use crate::key::Key;
use crate::operators::processor::Processing;
use crate::processor::Processor;
use crate::topic::{Data, Value};

impl<K: Key, V: Value> Stream<K, V> {
    /// Passes each record to a processor, and returns what that emits. `name` is the name of the store.
    #[track_caller]
    pub fn process<P: Processor<Key = K, In = V>>(&self, name: &str, processor: P) -> Stream<K, P::Out>
    where
        V: Data,
    {
        let (step, processor) = (self.step(name), Arc::new(processor));
        self.lineage.add_counter(step);
        let placed = self.in_place(name, step).paired(step);
        let results = Stream::new(placed.lineage.after(name).delayed(0, 0));
        let (query, out) = (Some(keyed_query::<P::State>()), results.outlet.clone());
        let store = NewStore { name, kind: "processor".to_owned(), step, time: TimeUse::Waits, query };
        let id = placed
            .lineage
            .store::<K, _>(store, move |state, _, _| Processing::open(state, processor.clone(), out.clone()));
        placed.outlet.add(move |scope, key, value| {
            scope.with(id, |processing: &mut Processing<P>, scope| processing.record(scope, &key, value))
        });
        results
    }
}
