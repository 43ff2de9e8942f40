//! Reads the mirror's records for the partitions that compare them, and lets comparisons of keys take turns.

use flowstone_protocol::{Error, ErrorCode, TopicPartition};

use crate::context::{Context, Purpose};
use crate::problems::Until;
use crate::requests::{MirrorRecords, Note, Request};
use crate::topics::{Topics, key};

/// Most partitions that compare their keys at the same time. The others wait.
const KEY_COMPARISONS_MAX: usize = 2;

/// Begins the comparisons of keys whose turn it is, and asks for all reads that are due.
pub(crate) fn poll(cx: &mut Context, topics: &mut Topics) {
    let partitions = topics.mirrored.values().flat_map(|topic| &topic.partitions);
    let mut running = partitions.filter(|partition| partition.source.is_some() && partition.copy.has_keys()).count();
    if topics.live().flat_map(|(_, topic)| &topic.partitions).any(|partition| partition.copy.is_read_denied()) {
        let text = "the copier's user may not read the mirror, so records and keys are not compared with the source; \
                    run `flowstone acl allow USER read --topic TOPIC` for its topics, and restart the copier";
        cx.problem(Until::Look, text.to_owned());
    }
    for (id, topic) in &mut topics.mirrored {
        for (index, partition) in
            topic.partitions.iter_mut().enumerate().filter(|(_, partition)| partition.source.is_some())
        {
            let copy = &mut partition.copy;
            if let kept @ 1.. = copy.losses.kept_keys {
                let text = format!(
                    "{}/{index} keeps {kept} key(s) whose values the source lacks. The source has lost records, so the \
                     mirror may have the only copy; write those keys to the source again, or delete them there",
                    topic.name
                );
                cx.problem(Until::Look, text);
            }
            if running < KEY_COMPARISONS_MAX && copy.needs_keys() && !copy.has_keys() {
                running += 1;
                copy.begin_keys(cx.clock.at_least(cx.now), &cx.settings);
                cx.note(Note::Progress(format!("comparing the keys of {}/{index} with the source's", topic.name)));
            }
            if let Some(offsets) = copy.read_mirror(cx.now) {
                let tp = key(*id, index);
                cx.ask(Purpose::Compare(tp, copy.ticket()), Request::Read { topic: topic.name.clone(), tp, offsets });
            }
        }
    }
}

pub(crate) fn answered(
    cx: &mut Context,
    topics: &mut Topics,
    (tp, ticket): (TopicPartition, u64),
    answer: &Result<MirrorRecords, Error>,
) {
    let Some(topic) = topics.mirrored.get_mut(&tp.topic) else { return };
    let partition = topic.partitions.get_mut(tp.partition.get() as usize);
    let Some(copy) = partition.map(|partition| &mut partition.copy).filter(|copy| copy.ticket() == ticket) else {
        return;
    };
    if answer.as_ref().is_err_and(|error| error.code == ErrorCode::PermissionDenied) {
        return copy.read_denied(cx.now, &cx.settings);
    }
    copy.mirror_read(cx.now, answer.as_ref().ok(), &cx.settings);
    if let Err(error) = answer {
        let text = format!("cannot read {} at the destination, to compare it: {}", topic.name, error.message);
        cx.problem(Until::Round, text);
    } else if let Some(offsets) = copy.read_mirror(cx.now) {
        cx.ask(Purpose::Compare(tp, ticket), Request::Read { topic: topic.name.clone(), tp, offsets });
    }
}
