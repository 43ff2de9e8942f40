//! `--expect-cluster`: keeps a command from reaching another cluster than the one it was written for.

use super::connect;
use crate::command_line::args::Common;
use crate::failure::{Failure, Outcome};

/// Number of characters from which the beginning of an id stands for the id.
const ID_CHARS_MIN: usize = 8;

/// Fails unless the cluster that the flags lead to is the `expected` one.
pub(crate) async fn check(expected: &str, common: &Common) -> Outcome {
    let client = connect(common).await?;
    let id = client.cluster_id();
    if has_id(expected, &id) {
        return Ok(());
    }
    // The id needs no permission, but the name does.
    let found = match client.admin().describe_cluster().await.map(|cluster| cluster.cluster_name) {
        Ok(Some(name)) if name == expected => return Ok(()),
        Ok(Some(name)) => format!("`{name}` ({id})"),
        Ok(None) => format!("{id}, which has no name"),
        Err(error) => format!("{id}, whose name is not known ({error})"),
    };
    Err(Failure::failed(format!(
        "nothing was done: the command is for cluster `{}`, but {} is cluster {found}; choose the right one with \
         --profile or --server",
        expected.escape_debug(),
        common.server
    )))
}

/// Returns whether `expected` is `ID` or `NAME@ID` with this id. Names need not be unique, and can change.
fn has_id(expected: &str, id: &str) -> bool {
    let written = expected.rsplit_once('@').map_or(expected, |(_, id)| id);
    written.len() >= ID_CHARS_MIN && id.starts_with(written)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_or_its_first_eight_characters_match() {
        let matches = |expected| has_id(expected, "3f2a9c1e77");
        assert!(["3f2a9c1e77", "3f2a9c1e", "prod@3f2a9c1e", "a@b@3f2a9c1e"].into_iter().all(matches));
        assert!(!["", "prod", "prod@", "3f2a9c1", "prod@3f2a9c1f", "3f2a9c1e@prod"].into_iter().any(matches));
    }
}
