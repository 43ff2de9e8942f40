//! The check of the partitioners that the topics' records follow.

use super::findings::{Findings, count};
use crate::commands::doctor::facts::Facts;
use crate::commands::doctor::keys::{Sampled, Samples};
use flowstone_basics::advice;
use flowstone_client::placement::Verdict;

const CHECK: &str = "keys";
/// Number of keys below which a sample may follow a partitioner by chance.
const KEYS_MIN: usize = 8;

pub(super) fn partitioners(facts: &Facts, findings: &mut Findings) {
    let Samples { topics, left_out, error } = &facts.keys;
    for Sampled { name, has_key_index, placement } in topics {
        // Many programs choose partitions themselves. That is a fault only where records are found by key.
        let follows_other = placement.verdict == Verdict::Other && placement.sampled >= KEYS_MIN;
        if follows_other || (*has_key_index && placement.misplaced > 0) {
            let remedy = match &placement.command {
                Some(command) => advice!(keys_get_their_partitioner, "`{command}`"),
                None => advice!(
                    keys_get_their_partitioner,
                    "copy its records into a new topic, which places them by its setting"
                ),
            };
            findings.warning(CHECK, None, format!("topic {name}: {}", placement.message), remedy);
        }
    }
    let keyed = topics.iter().filter(|topic| topic.placement.sampled > 0).count();
    if keyed > 0 {
        findings
            .ok_unless_found(CHECK, format!("no other partitioner is evident in {}", count(keyed, "topic", "topics")));
    }
    if *left_out > 0 || error.is_some() {
        let which =
            if *left_out == 0 { "the topics were".to_owned() } else { count(*left_out, "topic was", "topics were") };
        let why = error.as_deref().unwrap_or("the check is limited in time and number");
        findings.unknown(
            CHECK,
            None,
            format!("{which} not sampled: {why}"),
            advice!(topic_that_doctor_leaves_out_is_sampled, "`flowstone topic describe TOPIC` samples one"),
        );
    }
}
