//! Read-only entries that tell a mirror's copier where a topic and its gaps come from. Other topics do not have them.

use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::ControlFormat;

use super::entry::{Entry, entry};
use super::value::ValueType;

/// Longest string in Kafka's protocol.
const VALUE_BYTES_MAX: usize = i16::MAX as usize;

pub(super) fn entries(topic: &Topic) -> impl Iterator<Item = Entry> {
    let text = |name, doc, value| entry(name, ValueType::Text, doc, Some(value), Vec::new());
    let restored = restored_from(topic).map(|value| {
        let doc = "The topics whose records this one has restored, as CLUSTER/TOPIC_ID/END_OFFSETS, separated by `;`.";
        text("flowstone.restored.from", doc, value)
    });
    let mirrored = topic.live_mirror().map(|mirror| {
        text("flowstone.mirror.of", "The cluster from which a mirror copies this topic.", mirror.source.cluster.clone())
    });
    let promoted = topic.mirror.as_ref().filter(|mirror| mirror.end.is_some()).map(|mirror| {
        let doc = "The topic that this one has mirrored until its promotion, as CLUSTER/TOPIC_ID.";
        text("flowstone.promoted.from", doc, format!("{}/{}", mirror.source.cluster, mirror.source.topic_id))
    });
    let sparse = (topic.control_format != ControlFormat::WithoutOffset && !topic.internal).then(|| {
        text("flowstone.dense.offsets", "Elections take offsets in this topic, which leaves gaps.", "false".to_owned())
    });
    let lost = topic.lost.iter().map(move |(partition, ranges)| {
        let doc = "What the partition has lost, as FIRST/END/CAUSE/TIME_MS/IS_ACKNOWLEDGED, separated by `;`.";
        let (name, value) = ranges.setting(*partition);
        Entry { name: name.into(), ..text("", doc, value) }
    });
    [restored, mirrored, promoted, sparse].into_iter().flatten().chain(lost)
}

/// Lists the latest origins that fit. A copier stops at a restored source whose origin it does not find.
fn restored_from(topic: &Topic) -> Option<String> {
    let mut bytes = 0;
    let origins = topic.origins.iter().filter(|origin| origin.is_archived).map(|origin| {
        let ends: Vec<String> = origin.ends.iter().map(ToString::to_string).collect();
        format!("{}/{}/{}", origin.backup.cluster, origin.topic, ends.join(","))
    });
    let fitting = origins.take_while(|origin| {
        bytes += origin.len() + 1;
        bytes <= VALUE_BYTES_MAX
    });
    Some(fitting.collect::<Vec<_>>().join(";")).filter(|value| !value.is_empty())
}
