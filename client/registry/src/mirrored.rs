//! Finds out whether a topic's records carry the schema ids of another cluster's registry.

use flowstone_client::Client;

use crate::error::Error;

/// The [kind](flowstone_client::mirror::LeftOut::kind) that a copier reports if it imports no schemas.
const SCHEMAS: &str = "schemas";

/// Returns whether a mirror fills `topic`, and its copier has reported that it leaves out the source's schemas.
///
/// A promoted topic does not count: its new records name this cluster's ids.
pub(crate) async fn lacks_schemas(client: &Client, topic: &str) -> Result<bool, Error> {
    // A topic's description would wait for its leaders, and fail for a dead letter's origin that is gone or hidden.
    let listed = client.admin().list_topics().await?.into_iter().find(|it| it.name == topic);
    let Some(name) = listed.and_then(|it| it.mirror) else { return Ok(false) };
    let mirror = client.mirrors().describe(&name).await?;
    Ok(mirror.and_then(|mirror| mirror.left_out).is_some_and(|all| all.iter().any(|it| it.kind == SCHEMAS)))
}
