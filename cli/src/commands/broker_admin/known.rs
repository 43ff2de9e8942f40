//! Looks up the broker that a command names.

use crate::failure::{Exit, Failure, Outcome};
use crate::output;
use flowstone_client::{Admin, BrokerHealth};

/// Returns the health of broker `id`, or fails if the broker does not exist. Commands use this to reject a wrong id
/// before they change anything.
pub(super) async fn known(admin: &Admin, id: i32) -> Outcome<BrokerHealth> {
    let brokers = admin.cluster_health().await?.brokers;
    let ids: Vec<i32> = brokers.iter().map(|broker| broker.id).collect();
    brokers.into_iter().find(|broker| broker.id == id).ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("there is no broker {id}; there are {}", output::numbers(&ids)))
    })
}
