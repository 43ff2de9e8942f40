//! Enables the archive of `flowstone dev --archive`.

use crate::failure::Outcome;
use flowstone_client::Client;
use std::time::Duration;

/// Time limit for each call, which is generous because the brokers have just started.
const PATIENCE: Duration = Duration::from_secs(60);

/// Enables the archive, through the broker at `server`.
pub(super) async fn enable(server: &str) -> Outcome {
    let client = Client::builder(server).request_timeout(PATIENCE).connect().await?;
    if !client.archive().status().await?.enabled {
        client.archive().enable().await?;
    }
    Ok(())
}
