//! The check of consumer groups that read across racks. It adds no finding if there are none.

use super::findings::{Findings, named};
use crate::commands::doctor::facts::Facts;
use crate::commands::doctor::readers::FarReaders;
use crate::output::usage::chosen;
use flowstone_basics::{Advice, advice};

const CHECK: &str = "readers";

pub(super) fn across_racks(facts: &Facts, findings: &mut Findings) {
    let FarReaders { without_rack, without_replica, error } = &facts.far_readers;
    if !without_rack.is_empty() {
        let groups = named(&Vec::from_iter(without_rack.iter().map(|group| chosen(group))));
        let what = format!("these groups name no rack, so they read from the leaders in any rack: {groups}");
        let remedy = advice!(
            groups_that_read_across_racks_are_named_until_they_name_theirs,
            "give each consumer its rack: `client.rack` for Kafka's clients, `rack()` in Rust, `--rack` for commands"
        );
        findings.warning(CHECK, None, what, remedy);
    }
    if !without_replica.is_empty() {
        let groups = without_replica.iter().map(|(group, rack)| format!("{} (rack {})", chosen(group), chosen(rack)));
        let groups = named(&Vec::from_iter(groups));
        let what =
            format!("these groups read across racks, because some partitions have no replica in theirs: {groups}");
        let remedy = advice!(
            groups_that_read_across_racks_are_named_until_they_name_theirs,
            "spell the rack as `flowstone cluster info -o wide` does, and give the topics a replica in each rack"
        );
        findings.warning(CHECK, None, what, remedy);
    }
    if let Some(error) = error {
        findings.unknown(CHECK, None, format!("not all groups were checked for their racks: {error}"), Advice::NONE);
    }
}
