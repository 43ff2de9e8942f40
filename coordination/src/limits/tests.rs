use super::*;
use crate::config::cluster::canonical_value;

fn users_of(limit: Limit, names: &str) -> String {
    let parts = names.split_whitespace().map(|name| (name, 1));
    let users = LimitUse::of_parts(limit, 10, Detail::Users, parts).into_pb().users;
    let shown = users.iter().map(|user| match user.prefix.as_str() {
        "" => format!("{}={}", user.name, user.used),
        prefix => format!("{prefix}*={}", user.used),
    });
    shown.collect::<Vec<_>>().join(" ")
}

#[test]
fn names_with_one_beginning_count_as_one_user() {
    for (names, users) in [
        ("", ""),
        ("billing job-1 job-2 job-10", "job-*=3 billing=1"),
        ("job1 job2 job10 job11", "job*=4"),
        ("prod.a prod.leak-xkcd prod.leak-9f3a prod.leak-qwer", "prod.leak-*=3 prod.a=1"),
        ("User:ann User:bob User:ann User:ann", "User:ann=3 User:bob=1"),
        ("a a a a1", "a=3 a1=1"),
        ("--é²1 --é²2 --é²3", "--é*=3"),
        ("d c b a", "a=1 b=1 c=1"),
    ] {
        assert_eq!(users_of(Limit::Groups, names), users, "{names}");
    }
    assert_eq!(users_of(Limit::Connections, "10.0.0.1 10.0.0.2"), "10.0.0.1=1 10.0.0.2=1");
}

#[test]
fn warning_begins_at_four_fifths_of_the_sum_or_of_the_largest_name() {
    let warns = |limit, a, b| LimitUse::of_parts(limit, 100, Detail::Totals, [("a", a), ("b", b)]).is_nearly_used_up();
    assert!(!warns(Limit::Partitions, 40, 39) && warns(Limit::Partitions, 40, 40));
    assert!(!warns(Limit::GroupMembers, 79, 79) && warns(Limit::GroupMembers, 1, 80));
    assert!(!is_nearly_used_up(0, 0));
}

#[test]
fn uses_are_ordered_by_their_share_of_the_limit() {
    let mut uses = [(9, 10), (3, 2), (800, 1_000), (0, 0), (1, u64::MAX)];
    uses.sort_by_key(|(used, max)| fill(*used, *max));
    assert_eq!(uses, [(0, 0), (1, u64::MAX), (800, 1_000), (9, 10), (3, 2)]);
}

#[test]
fn setting_of_a_limit_is_a_positive_number_or_size() {
    let stored = |key, value| canonical_value(key, value, &[]).ok();
    assert_eq!(stored("limits.topics", " 20_000").as_deref(), Some("20000"));
    assert_eq!(stored("limits.schema_bytes", "2 KiB").as_deref(), Some("2048"));
    for value in ["0", "-1", "", "2 KiB", "auto", "4294967296"] {
        assert_eq!(stored("limits.topics", value), None, "{value}");
    }
    assert_eq!(stored("acls", "5"), None);
}

#[test]
fn manual_lists_every_limit_and_says_whether_it_can_be_set() {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/limits.md")).expect("a page");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once('`'));
    let documented: Vec<_> = rows.map(|(name, rest)| (name, !rest.contains("fixed"))).collect();
    assert_eq!(documented, Vec::from_iter(Limit::ALL.iter().map(|limit| (limit.name(), limit.is_setting()))));
}
