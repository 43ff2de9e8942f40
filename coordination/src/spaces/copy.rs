//! Decides how a mirror's copies of spaces follow its source. A mirror changes only what it has created or adopted.

use flowstone_protocol::pb;

use super::space::Space;
use super::table::Spaces;

/// What makes a cluster's spaces follow a source's.
#[derive(Debug, Default)]
pub struct CopyPlan {
    /// Names of the spaces to remove first.
    pub removed: Vec<String>,
    /// The spaces to store then.
    pub stored: Vec<Space>,
    pub described: pb::CopySpacesResponse,
}

impl CopyPlan {
    /// Compares the source's spaces in `request` with the `own` ones of the destination.
    pub fn new(own: &Spaces, request: &pb::CopySpacesRequest) -> Self {
        let is_copy = |space: &Space| space.mirror == request.mirror;
        let follows = |space: &Space| is_copy(space) || (request.is_whole && request.replaces_own);
        let (mut plan, mut next) = (Self::default(), own.clone());
        for space in own.all().filter(|space| follows(space)) {
            let listed = request.spaces.iter().find(|listed| listed.name == space.name);
            // A space whose prefixes change goes first, because another space may get one of them.
            if listed.is_none_or(|listed| listed.prefix != space.prefix || listed.more_prefixes != space.more_prefixes)
            {
                next.remove(&space.name);
                plan.removed.push(space.name.clone());
                plan.described.changes.push(format!("space {}: delete", space.name));
            }
        }
        for listed in &request.spaces {
            let name: String = listed.name.escape_debug().take(80).collect();
            let checked = Space::from_pb(listed).and_then(|space| next.check_fits(&space).map(|()| space));
            let wanted = match checked {
                Ok(space) => Space { mirror: request.mirror.clone(), ..space },
                Err(error) => {
                    plan.described.problems.push(format!("space {name} cannot be copied: {}", error.message));
                    continue;
                }
            };
            let present = next.named(&wanted.name).cloned();
            let is_equal = present.as_ref().is_some_and(|present| present.to_pb() == wanted.to_pb());
            let (change, wanted) = match present {
                None => ("create", wanted),
                Some(present) if is_equal && request.is_whole && present.mirror.is_empty() => {
                    ("change into a copy", wanted.succeeding(&present))
                }
                Some(_) if is_equal => continue,
                Some(present) if follows(&present) => ("change as at the source", wanted.succeeding(&present)),
                Some(_) => {
                    plan.described.problems.push(format!(
                        "space {name} differs from the source's, and is not this mirror's copy; delete it here, and it \
                         is copied"
                    ));
                    continue;
                }
            };
            plan.described.changes.push(format!("space {name}: {change}"));
            next.put(wanted.clone());
            plan.stored.push(wanted);
        }
        plan
    }
}
