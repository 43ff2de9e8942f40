//! Copies spaces. Kafka's protocol has none, so they are read at the source's client port.

use flowstone_client::Client;
use flowstone_protocol::pb;

use super::Pass;

/// All spaces of a source.
#[derive(Debug, Default)]
pub(super) struct SourceSpaces {
    spaces: Vec<pb::Space>,
    /// Whether the source has got some from a mirror, while it was a standby itself.
    pub(super) has_copies: bool,
}

impl SourceSpaces {
    /// Fails unless the source shows all of its spaces, since the copies of the others would be deleted.
    pub(super) async fn read(source: &Client) -> Result<Self, String> {
        let request = pb::ListSpacesRequest { skip_use: true };
        let listed = source.admin().call_controller(&request).await.map_err(|error| error.to_string())?;
        if !listed.is_complete {
            return Err("the copier's user needs `describe` on the source's cluster".to_owned());
        }
        let has_copies = listed.spaces.iter().any(|described| !described.mirror.is_empty());
        Ok(Self { spaces: listed.spaces.into_iter().filter_map(|described| described.space).collect(), has_copies })
    }

    /// Hands the spaces to the destination, on the terms of `access`. Adds what it answers to `pass`.
    pub(super) async fn write(
        self,
        destination: &Client,
        access: &pb::CopyAccessRequest,
        pass: &mut Pass,
    ) -> flowstone_client::Result<()> {
        let request = pb::CopySpacesRequest {
            mirror: access.mirror.clone(),
            source_cluster_id: access.source_cluster_id.clone(),
            spaces: self.spaces,
            validate_only: access.validate_only,
            is_whole: access.is_whole,
            replaces_own: access.replaces_own,
        };
        let answer = destination.admin().call_controller(&request).await?;
        pass.changes.extend(answer.changes);
        pass.problems.extend(answer.problems);
        Ok(())
    }
}
