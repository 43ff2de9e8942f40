//! Reads the facts of one cluster. A reader never fails: what it cannot read becomes a gap.

mod flowstone;
mod kafka;
mod registry;
mod schemas;
mod spelling;

use std::collections::BTreeMap;

use flowstone_inventory::Kind;
use futures::future::join_all;

use crate::facts::{Facts, State};
use crate::options::View;
use crate::side::{Api, Side};

pub(crate) use self::kafka::partition_now;

pub(crate) async fn all(side: &Side, view: View<'_>) -> State {
    let options = view.options;
    // An erasure explains records that one side has removed earlier than the other.
    let is_read = |kind: &Kind| options.wants(*kind) || (*kind == Kind::Erasures && options.records);
    let kinds = Vec::from_iter(Kind::ALL.iter().copied().filter(is_read));
    let registry = side.registry.as_ref();
    let read = match &side.api {
        Api::Flowstone(client) => {
            let reader = flowstone::Reader::open(client, registry, view).await;
            join_all(kinds.iter().map(|kind| reader.read(*kind))).await
        }
        Api::Kafka(source) => match kafka::Reader::open(source, registry, view).await {
            Ok(reader) => join_all(kinds.iter().map(|kind| reader.read(*kind))).await,
            Err(why) => vec![Err(why); kinds.len()],
        },
    };
    let mut state = BTreeMap::from_iter(Kind::ALL.iter().map(|kind| (*kind, Facts::unknown("it was not read"))));
    state.extend(kinds.into_iter().zip(read.into_iter().map(|facts| facts.unwrap_or_else(Facts::unknown))));
    State(state)
}
