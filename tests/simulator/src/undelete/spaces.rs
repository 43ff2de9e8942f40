//! The administrator of the main topic's space. It comes and goes, with limits and rules that would refuse the topic as a
//! new one. None of them may keep the deleted topic from coming back, or the run never ends.

use flowstone_coordination::metadata::commands::{MetadataCommand, SpaceCommand};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::pb;

use crate::World;
use crate::messages::Call;
use crate::names::Kind;
use crate::network::Node;

const SPACE: &str = "team";

/// Returns whether the main topic's space has more partitions than its limit.
pub(super) fn is_above_limit(table: &MetadataTable) -> bool {
    let space = table.spaces().named(SPACE);
    space.is_some_and(|space| space.limits.partitions.is_some_and(|limit| table.partitions_in(space) > limit))
}

impl World {
    /// Creates or deletes the space. The main topic must have been created, or the space would refuse that.
    pub(super) fn change_space(&mut self) {
        let command = if self.random.one_in(4) {
            SpaceCommand::Delete(SPACE.to_owned())
        } else {
            let partitions = Some(self.random.one_of(&[1, 1, 2]));
            SpaceCommand::Create(pb::Space {
                name: SPACE.to_owned(),
                // Both names of the topic begin with this.
                prefix: Kind::Records.topic().to_owned(),
                limits: Some(pb::SpaceLimits { partitions, disk_bytes: Some(1), ..Default::default() }),
                rules: vec!["partitions>=3".to_owned()],
                ..Default::default()
            })
        };
        self.call(Node::Clients, Call::Command(MetadataCommand::Space(Box::new(command))));
    }
}
