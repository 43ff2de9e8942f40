//! Decides which of a source's holdings a copier's file leaves out, and words that.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_basics::text::printable;
use flowstone_inventory::census::UNNAMED;
use flowstone_inventory::{Answer, Kind, SettingGroup, Way, some_of};
use flowstone_protocol::pb::MirrorOmission;

use crate::file::MirrorFile;
use crate::follow::topic_settings::is_followed;
use crate::source::Census;

/// What a source is known to have.
#[derive(Clone, Debug, Default)]
pub(super) struct Holdings {
    /// The things of each kind. It lacks the settings of the cluster that the destination has too.
    pub(super) things: Census,
    /// The names of the settings that mirrored topics set themselves, each with those topics.
    pub(super) settings: BTreeMap<String, BTreeSet<String>>,
    /// The kinds of which the source may have more.
    pub(super) unknown: BTreeSet<Kind>,
    /// Whether the source is not Flowstone, and so hands out neither users nor schemas.
    pub(super) is_kafka: bool,
}

impl Holdings {
    pub(super) fn unknown() -> Self {
        Self { unknown: Kind::ALL.iter().copied().collect(), ..Self::default() }
    }

    /// Keeps what was known `earlier` of the kinds that are unknown now. A failing source answers only in part.
    pub(super) fn remember(&mut self, earlier: Self) {
        for kind in &self.unknown {
            earlier.things.values(kind.name()).for_each(|thing| self.things.insert(kind.name(), thing));
        }
        if self.unknown.contains(&Kind::TopicSettings) {
            earlier.settings.into_iter().for_each(|(key, topics)| self.settings.entry(key).or_default().extend(topics));
        }
    }

    pub(super) fn left_out(&self, file: &MirrorFile, way: Way) -> Vec<MirrorOmission> {
        Kind::ALL.iter().flat_map(|kind| self.of_kind(*kind, file, way)).collect()
    }

    fn of_kind(&self, kind: Kind, file: &MirrorFile, way: Way) -> Vec<MirrorOmission> {
        let answer = way.answer(kind);
        let unless = |is_carried: bool| if is_carried { Vec::new() } else { self.named(kind, answer, &|_| true) };
        let has_schemas = file.registry.is_some() || (file.everything && !self.is_kafka);
        let is_queue = |name: &str| self.things.values(Kind::Queues.name()).any(|queue| queue == name);
        match kind {
            // These go with their topics and queues.
            Kind::Records | Kind::LostRanges | Kind::QueueProgress => Vec::new(),
            Kind::Topics => self.named(kind, answer, &|name| !file.topics.matches(name)),
            Kind::TopicSettings => self.of_settings(file, way),
            Kind::GroupOffsets => self.named(kind, answer, &|name| !file.groups.matches(name) && !is_queue(name)),
            Kind::Queues => self.named(kind, answer, &|name| !file.groups.matches(name)),
            Kind::SchemaSettings if has_schemas && !file.prefix.is_empty() => {
                self.named(kind, Answer::LeftOut("with a `prefix`, the destination keeps its own"), &|_| true)
            }
            Kind::Schemas | Kind::SchemaSettings => unless(has_schemas),
            Kind::Users | Kind::Roles => unless(file.access.users && !self.is_kafka),
            Kind::Acls => unless(file.access.acls),
            Kind::Spaces => unless(file.access.spaces),
            Kind::Quotas if file.access.quotas => {
                let answer = Answer::LeftOut("these names cannot have quotas in Flowstone");
                let foreign = some_of(self.things.values(kind.name()).filter(|name| *name != UNNAMED));
                Vec::from_iter(foreign.map(|names| omission(kind, answer, &names, true)))
            }
            Kind::ClusterSettings => {
                let is_raised = file.everything && file.access.acls;
                self.named(kind, answer, &|setting| !is_raised || setting != "security.access=enforce")
            }
            Kind::Erasures if file.erasures => Vec::new(),
            Kind::Erasures | Kind::Pins => self.named(kind, answer, &|topic| file.topics.matches(topic)),
            Kind::Quotas | Kind::AuditLog | Kind::Usage | Kind::DeletedTopics => unless(false),
        }
    }

    /// Names the things of `kind` that are left out. Those without a name always count.
    fn named(&self, kind: Kind, answer: Answer, is_left_out: &dyn Fn(&str) -> bool) -> Vec<MirrorOmission> {
        let names = some_of(self.things.values(kind.name()).filter(|name| *name != UNNAMED && is_left_out(name)));
        let has_unnamed = self.things.values(kind.name()).any(|name| name == UNNAMED);
        let what = match names {
            Some(names) if matches!(kind, Kind::Erasures | Kind::Pins) => format!("in {names}"),
            Some(names) if has_unnamed => format!("{names}, and others"),
            Some(names) => names,
            None if has_unnamed && matches!(kind, Kind::Topics | Kind::GroupOffsets | Kind::Queues) => {
                "the source hides some".to_owned()
            }
            None if has_unnamed => "the source has some".to_owned(),
            None if self.unknown.contains(&kind) => {
                return vec![omission(kind, answer, "unknown whether there are any", false)];
            }
            None => return Vec::new(),
        };
        vec![omission(kind, answer, &what, true)]
    }

    /// Names the topics' settings that are left out, together if they have the same reason.
    fn of_settings(&self, file: &MirrorFile, way: Way) -> Vec<MirrorOmission> {
        let kind = Kind::TopicSettings;
        let mut by_reason = BTreeMap::<&'static str, (Vec<&String>, BTreeSet<&String>)>::new();
        for (key, topics) in self.settings.iter().filter(|(key, _)| !file.topic.contains_key(*key)) {
            let reason = match SettingGroup::of(key) {
                Some(group) if is_followed(group, file.everything) => continue,
                Some(group) => way.setting(group).reason().unwrap_or_default(),
                None => "they have no effect in Flowstone",
            };
            let (keys, all) = by_reason.entry(reason).or_default();
            keys.push(key);
            all.extend(topics);
        }
        let known = by_reason.into_iter().filter_map(|(reason, (keys, topics))| {
            Some(omission(kind, Answer::LeftOut(reason), &format!("{} of {}", some_of(keys)?, some_of(topics)?), true))
        });
        known.chain(self.named(kind, way.answer(kind), &|_| true)).collect()
    }
}

pub(super) fn omission(kind: Kind, answer: Answer, what: &str, is_certain: bool) -> MirrorOmission {
    let text = printable(&answer.warning(kind, what));
    MirrorOmission { kind: kind.name().to_owned(), text, is_certain }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(lines: &str) -> MirrorFile {
        let text = format!("name = 'm'\nfrom.kafka = '127.0.0.1:1'\nto.server = '127.0.0.1:2'\n{lines}");
        MirrorFile::parse(&text, "m.toml".as_ref()).unwrap()
    }

    fn of_every_kind() -> Holdings {
        let mut holdings = Holdings::default();
        for kind in Kind::ALL.iter().filter(|kind| **kind != Kind::TopicSettings) {
            holdings.things.insert(kind.name(), if *kind == Kind::Quotas { UNNAMED } else { kind.name() });
        }
        holdings
    }

    #[test]
    fn each_kind_is_named_exactly_if_the_inventory_says_that_the_file_leaves_it_out() {
        for (lines, everything) in [("topics = '.*'", false), ("everything = true", true)] {
            for way in [Way::Copier, Way::Promotion, Way::Reversal] {
                let named = of_every_kind().left_out(&file(lines), way);
                for kind in Kind::ALL {
                    let is_left_out = match way.answer(*kind) {
                        Answer::Carried | Answer::Partly(_) => false,
                        Answer::OnRequest(_) => !everything,
                        Answer::LeftOut(_) => true,
                    };
                    let name = if *kind == Kind::QueueProgress { Kind::Queues } else { *kind }.name();
                    assert_eq!(
                        named.iter().any(|omission| omission.kind == name),
                        is_left_out,
                        "{kind:?} with {lines}"
                    );
                }
            }
        }
    }

    #[test]
    fn everything_from_kafka_still_lacks_users_and_schemas() {
        let holdings = Holdings { is_kafka: true, ..of_every_kind() };
        let named = holdings.left_out(&file("everything = true"), Way::Copier);
        assert!(
            ["users", "schemas"].iter().all(|kind| named.iter().any(|omission| omission.kind == *kind)),
            "{named:?}"
        );
    }

    #[test]
    fn unanswered_kind_is_uncertain_unless_it_was_known_before() {
        let file = file("topics = '.*'");
        let mut holdings = Holdings::unknown();
        assert!(!holdings.of_kind(Kind::Schemas, &file, Way::Copier)[0].is_certain);
        holdings.remember(of_every_kind());
        assert!(holdings.of_kind(Kind::Schemas, &file, Way::Copier)[0].is_certain);
        let mut emptied = Holdings::default();
        emptied.remember(holdings);
        assert_eq!(emptied.left_out(&file, Way::Copier), []);
    }
}
