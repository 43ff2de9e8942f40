//! Tests that the list in `flowstone_inventory` covers all that a cluster stores, and writes `docs/operate/what-is-copied.md` from it.

use std::collections::BTreeSet;
use std::fmt::Write;

use flowstone_coordination::config::topic::TOPIC_KEYS;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_inventory::{Answer, Kind, TOPIC_SETTINGS, Way, removal};
use flowstone_protocol::ControlType;
use flowstone_protocol::internal::metadata_record::Record;

use crate::single::reference::check_generated;

// A new stored record does not compile until it is in one of these two matches. If a user would miss what it stores,
// give it a kind; all ways of copying must then answer for that kind.
const _: fn(&Record) -> &[Kind] = |record| match record {
    Record::TopicCreated(_) | Record::PartitionsAdded(_) | Record::TopicDeleted(_) | Record::TopicFrozen(_) => {
        &[Kind::Topics]
    }
    Record::TopicConfigChanged(_) => &[Kind::TopicSettings],
    Record::PartitionReassigned(_) => &[Kind::Pins],
    Record::PartitionRecovered(_) | Record::LostRangesChanged(_) => &[Kind::LostRanges],
    Record::ClusterConfigChanged(_) | Record::AutopilotChanged(_) => &[Kind::ClusterSettings],
    Record::PrincipalChanged(_) | Record::PrincipalRemoved(_) | Record::DecoyKeyCreated(_) => {
        &[Kind::Users, Kind::Roles]
    }
    // No other cluster accepts this one's cookies.
    Record::LogoutsChanged(_) => &[],
    Record::AclsChanged(_) => &[Kind::Acls],
    Record::QuotaChanged(_) => &[Kind::Quotas],
    // Each cluster derives these from its groups' offsets.
    Record::TableHeld(_) => &[],
    Record::SpaceChanged(_) | Record::SpaceRemoved(_) => &[Kind::Spaces],
    Record::SchemaLossesRaised(_) => &[Kind::Schemas],
    Record::FormerOwnersChanged(_) => &[Kind::Spaces],
    Record::QueueChanged(_) | Record::QueueRemoved(_) => &[Kind::Queues],
    Record::TopicKept(_)
    | Record::TopicUndeleted(_)
    | Record::AbsenceMadeUp(_)
    | Record::TopicPurged(_)
    | Record::ErasureMissed(_)
    | Record::OwedMarkersChanged(_)
    | Record::QueueKept(_)
    | Record::QueuePurged(_) => &[Kind::DeletedTopics],
    // These describe one cluster's brokers.
    Record::ClusterFounded(_)
    | Record::BrokerRegistered(_)
    | Record::BrokerFenced(_)
    | Record::BrokerDraining(_)
    | Record::BrokerRemoved(_)
    | Record::LeadersChanged(_)
    | Record::FeatureLevelRaised(_)
    | Record::AutopilotActed(_) => &[],
    // These describe the copying itself.
    Record::ArchiveEnabled(_)
    | Record::ArchiveLossesChanged(_)
    | Record::BackupBegan(_)
    | Record::BackupsAccepted(_)
    | Record::AdoptionChanged(_)
    | Record::HoldTaken(_)
    | Record::HoldForgotten(_)
    | Record::RestoreBegan(_)
    | Record::RestoreEnded(_)
    | Record::KnownMirrorChanged(_)
    | Record::ErasureOrdered(_)
    | Record::MirrorBegan(_)
    | Record::MirrorSourceChanged(_)
    | Record::MirrorHistoryChanged(_)
    | Record::LineageRestored(_)
    | Record::MirrorReported(_)
    | Record::CopiedEndsStored(_)
    | Record::MirrorEnded(_) => &[],
};
const _: fn(&InternalTopic) -> &[Kind] = |topic| match topic {
    InternalTopic::Groups => &[Kind::GroupOffsets],
    InternalTopic::Schemas => &[Kind::Schemas, Kind::SchemaSettings],
    // Producers begin afresh in another cluster.
    InternalTopic::Transactions => &[],
};

#[test]
fn every_entry_of_a_log_has_its_kind() {
    for entry in (0..i16::MAX).filter_map(ControlType::from_id) {
        let _: &[Kind] = match entry {
            ControlType::LogStart | ControlType::Archived => &[Kind::Records],
            ControlType::Erasure => &[Kind::Erasures],
            ControlType::Deliveries => &[Kind::QueueProgress],
            ControlType::NoOp | ControlType::Membership | ControlType::ProducerExpiry | ControlType::Writers => &[],
            new => panic!("say here which kind of state {new:?} stores"),
        };
    }
}

#[test]
fn every_topic_setting_is_in_one_group() {
    let mut listed: Vec<_> = TOPIC_SETTINGS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
    listed.sort_unstable();
    let known: BTreeSet<_> = TOPIC_KEYS.iter().map(|key| key.name).collect();
    assert_eq!(listed, Vec::from_iter(known), "give the setting a group in protocol/inventory/src/setting.rs");
}

fn heading(way: Way) -> &'static str {
    match way {
        Way::Backup => "Backup",
        Way::ClusterRestore => "Cluster restore",
        Way::TopicRestore => "Topic restore",
        Way::Copier => "Copier",
        Way::Promotion => "Promotion",
        Way::Reversal => "Reversal",
        Way::Export => "Export",
        Way::Comparison => "Comparison",
    }
}

fn word(answer: Answer) -> &'static str {
    match answer {
        Answer::Carried => "yes",
        Answer::Partly(_) => "in part",
        Answer::OnRequest(_) => "on request",
        Answer::LeftOut(_) => "no",
    }
}

/// Returns the name of each kind and each group of topic settings, with the answer of `way`.
fn answers(way: Way) -> Vec<(String, Answer)> {
    let kinds = Kind::ALL.iter().map(|&kind| (kind.title().to_owned(), way.answer(kind)));
    let groups =
        TOPIC_SETTINGS.iter().map(|&(group, _)| (format!("settings for {}", group.title()), way.setting(group)));
    kinds.chain(groups).collect()
}

/// Returns one point for each reason among `answers`.
fn reasons(answers: &[(String, Answer)]) -> String {
    let mut seen = BTreeSet::new();
    let distinct = answers.iter().filter_map(|(_, answer)| answer.reason()).filter(|reason| seen.insert(*reason));
    let point = |reason| {
        let names: Vec<_> = answers.iter().filter(|it| it.1.reason() == Some(reason)).map(|it| it.0.as_str()).collect();
        format!("- **{}**: {reason}.\n", names.join(", "))
    };
    distinct.map(point).collect()
}

fn manual() -> Result<String, std::fmt::Error> {
    let link = |&way| format!("[{}](#{})", heading(way), heading(way).to_lowercase().replace(' ', "-"));
    let links: Vec<_> = Way::ALL.iter().map(link).collect();
    let mut text = format!("\n| | {} |\n|---|{}\n", links.join(" | "), "---|".repeat(links.len()));
    let columns: Vec<_> = Way::ALL.iter().map(|&way| answers(way)).collect();
    for (row, (name, _)) in columns[0].iter().enumerate() {
        let cells: Vec<_> = columns.iter().map(|column| word(column[row].1)).collect();
        writeln!(text, "| {name} | {} |", cells.join(" | "))?;
    }
    for (&way, mut column) in Way::ALL.iter().zip(columns) {
        writeln!(text, "\n## {}\n", heading(way))?;
        if matches!(way, Way::Promotion | Way::Reversal) {
            writeln!(text, "The [copier's limits](#copier) apply.")?;
            column.retain(|row| !answers(Way::Copier).contains(row));
        }
        text += &reasons(&column);
    }
    let copied = Kind::ALL.iter().filter(|&&kind| !matches!(Way::Copier.answer(kind), Answer::LeftOut(_)));
    let removals: Vec<_> = copied.map(|&kind| (kind.title().to_owned(), removal(kind))).collect();
    writeln!(
        text,
        "\n## Removals\n\nWhen the source removes something, the copier removes its copy. The exceptions are:\n"
    )?;
    text += &reasons(&removals);
    writeln!(text, "\n## What the rows mean\n\n| row | what belongs to it |\n|---|---|")?;
    for kind in Kind::ALL {
        writeln!(text, "| {} | {} |", kind.title(), kind.covers())?;
    }
    for (group, names) in TOPIC_SETTINGS {
        writeln!(text, "| settings for {} | `{}` |", group.title(), names.join("`, `"))?;
    }
    Ok(text)
}

#[test]
fn the_reference_of_what_is_carried_is_the_list() {
    check_generated(
        "operate/what-is-copied.md",
        "the_reference_of_what_is_carried_is_the_list",
        &manual().expect("text"),
    );
}
