//! Tests of rules, prefixes, the decision that a space is full, and copies.

use std::sync::Arc;

use flowstone_protocol::{ErrorCode, pb};

use super::{CopyPlan, Fill, Measured, Rule, Space, Spaces, SpacesInForce, TopicShape, show_size};
use crate::config::topic::TopicOverrides;

fn wanted(name: &str, prefix: &str) -> pb::Space {
    pb::Space { name: name.to_owned(), prefix: prefix.to_owned(), ..pb::Space::default() }
}

fn space(name: &str, prefix: &str) -> Space {
    Space::from_pb(&wanted(name, prefix)).expect("valid")
}

fn all_of(spaces: impl IntoIterator<Item = Space>) -> Spaces {
    let mut all = Spaces::default();
    spaces.into_iter().for_each(|space| all.put(space));
    all
}

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

fn settings(pairs: &[(&str, &str)]) -> TopicOverrides {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn shape<'a>(defaults: &'a TopicOverrides, overrides: &'a TopicOverrides) -> TopicShape<'a> {
    TopicShape { partitions: 4, replicas: (2, 3), defaults, overrides }
}

#[test]
fn rules_have_one_spelling_and_malformed_ones_are_refused() {
    let shown = |text| Rule::parse(text).ok().map(|rule| rule.to_string());
    assert_eq!(shown(" retention.ms <= 30d ").as_deref(), Some("retention.ms<=2592000000"));
    assert_eq!(shown("replicas>=03").as_deref(), Some("replicas>=3"));
    assert_eq!(shown("cleanup.policy=compact").as_deref(), Some("cleanup.policy=compact"));
    let malformed = ["", "replicas", "replicas>3", "replicas=0", "=1", "retension.ms=1", "retention.ms=soon"];
    for text in malformed.into_iter().chain(["cleanup.policy<=compact", "local.retention.ms<=-2"]) {
        assert_eq!(shown(text), None, "{text}");
    }
}

#[test]
fn rule_reads_the_value_in_effect() {
    let broken = |rule, overrides: &[(&str, &str)]| {
        let (defaults, overrides) = (settings(&[("retention.ms", "5000")]), settings(overrides));
        Rule::parse(rule).expect("valid").broken_by(&shape(&defaults, &overrides))
    };
    let is = |value: &str| Some(value.to_owned());
    assert_eq!(broken("retention.ms<=5s", &[]), None);
    assert_eq!(broken("retention.ms<=4s", &[]), is("5000"));
    assert_eq!(broken("retention.ms<=5s", &[("retention.ms", "-1")]), is("-1"));
    assert_eq!(broken("retention.ms>=1d", &[("retention.ms", "-1")]), None);
    assert_eq!(broken("retention.ms<=4s", &[("cleanup.policy", "compact")]), None);
    assert_eq!(broken("retention.ms<=4s", &[("cleanup.policy", "compact,delete")]), is("5000"));
    assert_eq!(broken("local.retention.ms<=4s", &[]), is("5000"));
    let unarchived = [("remote.storage.enable", "true"), ("remote.log.copy.disable", "true")];
    assert_eq!(broken("remote.storage.enable=true", &unarchived), is("false"));
    assert_eq!(broken("flowstone.protected=true", &[]), is("false"));
    let by_record =
        [("confluent.value.subject.name.strategy", "io.confluent.kafka.serializers.subject.RecordNameStrategy")];
    assert_eq!(broken("flowstone.schema.subjects=topic", &[]), None);
    assert_eq!(broken("flowstone.schema.subjects=topic", &by_record), is("topic,record"));
    assert_eq!((broken("replicas>=3", &[]), broken("replicas<=2", &[])), (is("2"), is("3")));
    assert_eq!((broken("partitions<=4", &[]), broken("partitions<=3", &[])), (None, is("4")));
}

#[test]
fn topic_that_breaks_a_rule_may_stay_or_come_closer() {
    let (rule, none) = (Rule::parse("retention.ms<=1000").expect("valid"), TopicOverrides::new());
    for (before, after, is_refused) in [
        ("9000", "9000", false),
        ("9000", "5000", false),
        ("-1", "9000", false),
        ("9000", "-1", true),
        ("1", "1001", true),
    ] {
        let [old, new] = [before, after].map(|value| settings(&[("retention.ms", value)]));
        let broken = rule.broken_anew(Some(&shape(&none, &old)), &shape(&none, &new));
        assert_eq!(broken.is_some(), is_refused, "{before} to {after}");
    }
}

#[test]
fn size_has_a_unit() {
    let shown = [0, 20_000, 1 << 30, 2_100_001_000_000].map(show_size);
    assert_eq!(shown, ["0 bytes", "20.0 kB", "1 GiB", "2.1 TB"]);
}

#[test]
fn invalid_space_is_refused() {
    let no_rate = pb::SpaceLimits { in_bytes_per_second: Some(0), ..pb::SpaceLimits::default() };
    for space in [
        wanted("", "a"),
        wanted("..", "a"),
        wanted("a b", "a"),
        wanted("a", "a*"),
        pb::Space { owner: "team".to_owned(), ..wanted("a", "a") },
        pb::Space { owner: "User:*".to_owned(), ..wanted("a", "a") },
        pb::Space { limits: Some(no_rate), ..wanted("a", "a") },
        pb::Space { rules: texts(&["replicas>=3", "replicas<=2"]), ..wanted("a", "a") },
        pb::Space { rules: texts(&["replicas>=3", "replicas>=2"]), ..wanted("a", "a") },
    ] {
        assert!(Space::from_pb(&space).is_err(), "{space:?}");
    }
}

#[test]
fn alteration_changes_only_what_it_names() {
    let limits = pb::SpaceLimits { partitions: Some(5), disk_bytes: Some(100), groups: Some(1), ..Default::default() };
    let rules = texts(&["replicas>=2", "replicas<=5", "retention.ms<=1s"]);
    let mut before = Space::from_pb(&pb::Space { limits: Some(limits), rules, ..wanted("a", "a.") }).expect("valid");
    before.fill = Fill { disk: true, groups: true, transactional_ids: false };
    let request = pb::AlterSpaceRequest {
        set: Some(pb::SpaceLimits { disk_bytes: Some(200), ..Default::default() }),
        unset: vec![pb::SpaceLimit::Partitions.into()],
        add_rules: texts(&["replicas>=3"]),
        remove_rules: texts(&["retention.ms"]),
        ..Default::default()
    };
    let after = before.altered(&request).expect("valid");
    assert_eq!(after.to_pb().rules, ["replicas>=3", "replicas<=5"]);
    assert_eq!(after.limits, pb::SpaceLimits { partitions: None, disk_bytes: Some(200), ..limits });
    assert_eq!(after.fill, Fill { groups: true, ..Fill::default() });
    assert!(after.altered(&request).is_err(), "the rule to remove is gone");
}

#[test]
fn each_name_has_one_space() {
    let spaces = all_of([space("ads", "ads."), space("pay", "pay"), space("others", "")]);
    for (name, expected) in [("ads.x", "ads"), ("ads.", "ads"), ("ads", "others"), ("b", "others"), ("pay2", "pay")] {
        assert_eq!(spaces.of(name).map(|space| space.name.as_str()), Some(expected), "{name}");
    }
    assert!(all_of([space("ads", "ads.")]).of("b").is_none());
    for (prefix, fits) in [("ad", false), ("ads.x", false), ("", false), ("ads-", true)] {
        assert_eq!(spaces.check_fits(&space("new", prefix)).is_ok(), fits, "{prefix}");
    }
    assert!(spaces.check_fits(&space("ads", "ad")).is_ok(), "a space does not overlap itself");
}

#[test]
fn full_space_stays_full_until_a_whole_count_is_a_tenth_below() {
    let limits = pb::SpaceLimits { disk_bytes: Some(100), ..pb::SpaceLimits::default() };
    // The space has two partitions.
    for (was_full, bytes, leaders, is_full) in [
        (false, 99, 2, false),
        (false, 100, 2, true),
        (false, 100, 1, true),
        (false, 150, 3, false),
        (true, 91, 2, true),
        (true, 90, 2, false),
        (true, 0, 1, true),
        (true, 0, 3, true),
    ] {
        let (before, unknown) = (Fill { disk: was_full, ..Fill::default() }, Measured::default());
        let after = before.after(&limits, Measured::of(bytes, leaders, 2), unknown, unknown);
        assert_eq!(after, Fill { disk: is_full, ..Fill::default() }, "{was_full} {bytes} {leaders}");
    }
}

#[test]
fn coordinator_refuses_by_its_own_count_or_by_the_controllers() {
    let limits = pb::SpaceLimits { groups: Some(2), transactional_ids: Some(9), ..pb::SpaceLimits::default() };
    let fill = Fill { disk: true, groups: false, transactional_ids: true };
    let in_force = SpacesInForce::default();
    in_force.set(&Arc::new(all_of([
        Space { limits, fill, ..space("ads", "ads.") },
        Space { limits, ..space("rest", "") },
    ])));
    let names: [Arc<str>; 3] = ["ads.a", "ads.b", "c"].map(Arc::from);
    let refusal = |name| in_force.check_new_group(name, names.iter()).err().map(|error| error.code);
    assert_eq!((refusal("ads.c"), refusal("d")), (Some(ErrorCode::PolicyViolation), None));
    assert!(in_force.check_new_id("ads.c", names.iter()).is_err() && in_force.check_new_id("d", names.iter()).is_ok());
    assert!(in_force.check_takes_records("ads.t").is_err_and(|error| error.is_retriable()));
    assert!(in_force.check_takes_records("t").is_ok());
}

#[test]
fn mirror_changes_its_copies_and_names_what_is_in_the_way() {
    let copy = |name, prefix| Space { mirror: "m".to_owned(), ..space(name, prefix) };
    let own = all_of([copy("gone", "g"), copy("same", "s"), copy("changed", "c"), space("own", "o")]);
    let changed = pb::Space { owner: "Role:c".to_owned(), ..wanted("changed", "c") };
    let spaces = vec![changed, wanted("heir", "g"), wanted("overlap", "o1"), wanted("own", "x"), wanted("same", "s")];
    let request = pb::CopySpacesRequest { mirror: "m".to_owned(), spaces, ..Default::default() };
    let plan = CopyPlan::new(&own, &request);
    let expected = ["space gone: delete", "space changed: change as at the source", "space heir: create"];
    assert_eq!(plan.described.changes, expected);
    assert_eq!((plan.removed, plan.stored.len(), plan.described.problems.len()), (texts(&["gone"]), 2, 2));

    let reversal = CopyPlan::new(&own, &pb::CopySpacesRequest { is_whole: true, replaces_own: true, ..request });
    assert_eq!(reversal.described.problems, texts(&[]));
}
