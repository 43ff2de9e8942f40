//! Reads the facts of one cluster. A reader never fails: what it cannot read becomes a gap.

mod flowstone;
mod kafka;
mod registry;
mod schemas;
mod spelling;

use flowstone_inventory::Kind;
use futures::future::join_all;

use crate::facts::{Facts, State};
use crate::options::{Options, View};
use crate::side::{Api, Side};

pub(crate) use self::kafka::partition_now;

/// Reads the kinds that the comparison needs. All others are unknown in the state.
pub(crate) async fn all(side: &Side, view: View<'_>) -> State {
    let needed: Vec<Kind> = Kind::ALL.iter().copied().filter(|kind| is_needed(*kind, view.options)).collect();
    let read = kinds(side, view, &needed).await;

    let mut state = State(Kind::ALL.iter().map(|kind| (*kind, Facts::unknown("it was not read"))).collect());
    for (kind, facts) in needed.into_iter().zip(read) {
        state.set(kind, facts);
    }
    state
}

/// Reads only the schemas.
pub(crate) async fn schemas(side: &Side, view: View<'_>) -> Facts {
    kinds(side, view, &[Kind::Schemas]).await.remove(0)
}

/// Returns whether `kind` is compared, or helps to judge a kind that is.
fn is_needed(kind: Kind, options: &Options) -> bool {
    let helps = match kind {
        // The list shows whether any topic is selected.
        Kind::Topics => true,
        // The records tell which schemas matter.
        Kind::Records => options.wants(Kind::Schemas),
        // An erasure explains records that one side has removed earlier than the other.
        Kind::Erasures => options.records,
        _ => false,
    };
    helps || options.wants(kind)
}

/// Returns the facts of each of `kinds`, in their order.
async fn kinds(side: &Side, view: View<'_>, kinds: &[Kind]) -> Vec<Facts> {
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
    read.into_iter().map(|facts| facts.unwrap_or_else(Facts::unknown)).collect()
}
