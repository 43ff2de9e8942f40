//! Judges the schemas, and makes sure that this covers those which the selected records need.
//!
//! A selection of topics takes the subjects `TOPIC-...`. But a record may name a schema of any subject, and a schema
//! may refer to others. A copy without these cannot be decoded, so their subjects are compared too.

use std::collections::BTreeSet;

use flowstone_inventory::Kind;
use flowstone_registry::SchemaId;

use crate::facts::{Facts, State};
use crate::judge::{self, NO_REGISTRY};
use crate::options::{Options, View};
use crate::read;
use crate::records::{self, NamedSchemas};
use crate::report::{Found, KindReport, Verdict};
use crate::side::Side;

const ONLY_ENDS: &str = "only the first and last records were searched for the schemas that they name";

/// `named` is what the comparison of records has found; `None` if it has not read them.
pub(crate) async fn judge(
    sides: [&Side; 2],
    states: &mut [State; 2],
    view: View<'_>,
    named: Option<NamedSchemas>,
) -> KindReport {
    let options = view.options;
    let lacks_registry = states.iter().any(|state| state[Kind::Schemas].absent.is_some());
    let may_leave_out = lacks_registry || options.only_subjects_of_topics;
    if !options.wants(Kind::Schemas) || !may_leave_out {
        return judge::kind(Kind::Schemas, states, options);
    }

    let has_read_all = named.is_some();
    let named = match named {
        Some(named) => named,
        None => records::schemas_at_the_ends(sides, states, options).await,
    };

    let mut report = if lacks_registry {
        without_registry(states, options, &named)
    } else {
        add_needed_subjects(sides, states, view, &named).await;
        judge::kind(Kind::Schemas, states, options)
    };

    if let Some(why) = &named.unsearched {
        report.add(&[], Found::Unknown(format!("it is unknown which schemas the records name: {why}")));
    }
    if !has_read_all {
        report.notes.push(ONLY_ENDS.to_owned());
    }
    report
}

/// Judges a Kafka whose registry was not named. That may be skipped only if nothing suggests that it has one.
fn without_registry(states: &[State; 2], options: &Options, named: &NamedSchemas) -> KindReport {
    let report = judge::kind(Kind::Schemas, states, options);
    let Some(id) = named.ids.first().filter(|_| report.verdict == Verdict::Skipped) else { return report };

    let mut report = KindReport::new(Kind::Schemas, options.findings_max);
    let why = format!("a record seems to name the schema {id}, but {NO_REGISTRY}; otherwise add --skip schemas");
    report.add(&[], Found::Unknown(why));
    report
}

/// Replaces the schemas of both states with those of the selected subjects and of all that are needed.
async fn add_needed_subjects(sides: [&Side; 2], states: &mut [State; 2], view: View<'_>, named: &NamedSchemas) {
    // A registry can be large, so its other subjects are read only if something points to them.
    if has_all_that_is_needed(&states[0][Kind::Schemas], named) {
        return;
    }
    let every_subject = Options { only_subjects_of_topics: false, ..view.options.clone() };
    let unselected = View { options: &every_subject, ..view };
    let of_b = read::schemas(sides[1], unselected).await;
    let of_a = read::schemas(sides[0], unselected).await;

    let needed = needed_subjects([&of_a, &of_b], named, |subject| view.has_subject(subject));
    for (state, mut facts) in states.iter_mut().zip([of_a, of_b]) {
        // The gaps stay: a subject that could not be read may have one of the named schemas.
        facts.values.retain(|item, _| needed.contains(&item[0]));
        state.set(Kind::Schemas, facts);
    }
}

fn has_all_that_is_needed(facts: &Facts, named: &NamedSchemas) -> bool {
    let subjects = facts.subjects.values();
    let known_ids: BTreeSet<SchemaId> = subjects.clone().flat_map(|subject| subject.ids.iter().copied()).collect();
    let mut references = subjects.flat_map(|subject| &subject.references);

    !named.is_overfull
        && named.ids.is_subset(&known_ids)
        && references.all(|subject| facts.subjects.contains_key(subject))
}

/// Returns the subjects that are selected or have a named schema, and those that they refer to, on either side.
fn needed_subjects(sides: [&Facts; 2], named: &NamedSchemas, is_selected: impl Fn(&str) -> bool) -> BTreeSet<String> {
    let mut to_visit = Vec::new();
    for (name, subject) in sides.iter().flat_map(|facts| &facts.subjects) {
        if is_selected(name) || named.is_overfull || !subject.ids.is_disjoint(&named.ids) {
            to_visit.push(name);
        }
    }

    let mut needed = BTreeSet::new();
    while let Some(name) = to_visit.pop() {
        if needed.insert(name.clone()) {
            let subjects = sides.iter().filter_map(|facts| facts.subjects.get(name));
            to_visit.extend(subjects.flat_map(|subject| &subject.references));
        }
    }
    needed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::{Absent, Subject};

    /// Builds a registry from subjects, each with the id of its schema and the subjects that it refers to.
    fn registry(subjects: &[(&str, i32, &[&str])]) -> Facts {
        let mut facts = Facts::default();
        for (name, id, references) in subjects {
            let references = references.iter().map(ToString::to_string).collect();
            facts.subjects.insert(name.to_string(), Subject { ids: [SchemaId::Id(*id)].into(), references });
        }
        facts
    }

    fn naming(ids: &[i32]) -> NamedSchemas {
        NamedSchemas { ids: ids.iter().copied().map(SchemaId::Id).collect(), ..NamedSchemas::default() }
    }

    #[test]
    fn subject_is_needed_if_a_record_names_it_or_a_needed_one_refers_to_it() {
        let original = registry(&[
            ("orders-value", 1, &["money"]),
            ("money", 2, &[]),
            ("shop.Refund", 3, &["reason"]),
            ("reason", 4, &["shop.Refund"]),
            ("unrelated", 5, &[]),
        ]);
        let needed = |named: &NamedSchemas| {
            let subjects = needed_subjects([&original, &Facts::default()], named, |name| name == "orders-value");
            Vec::from_iter(subjects).join(" ")
        };

        assert_eq!(needed(&naming(&[1])), "money orders-value");
        assert_eq!(needed(&naming(&[3, 99])), "money orders-value reason shop.Refund");
        assert!(needed(&NamedSchemas { is_overfull: true, ..naming(&[]) }).contains("unrelated"));
    }

    #[test]
    fn other_subjects_are_read_only_if_something_points_to_them() {
        let plain = registry(&[("orders-value", 1, &[])]);
        assert!(has_all_that_is_needed(&plain, &naming(&[1])));
        assert!(!has_all_that_is_needed(&plain, &naming(&[1, 2])));
        assert!(!has_all_that_is_needed(&registry(&[("orders-value", 1, &["money"])]), &naming(&[1])));
    }

    #[test]
    fn kafka_without_a_registry_is_unknown_if_its_records_name_a_schema() {
        let state = |facts| State([(Kind::Schemas, facts)].into());
        let states = [state(Facts::absent(Absent::Registry)), state(Facts::default())];
        let verdict = |ids| without_registry(&states, &Options::default(), &naming(ids)).verdict;

        assert_eq!(verdict(&[]), Verdict::Skipped);
        assert_eq!(verdict(&[7]), Verdict::Unknown);
    }
}
