use std::sync::Arc;

use flowstone_inventory::Kind;

use crate::facts::{Absent, Facts, Job, Jobs, Log, Value};
use crate::options::Options;
use crate::report::KindReport;
use crate::report::Verdict::{Behind, Different, Equal, Skipped, Unknown};

/// Builds facts from words: `a/b=1` is a value, `a/b~1` a default, and `a?` a gap.
fn facts(words: &str) -> Facts {
    let mut facts = Facts::default();
    for word in words.split_whitespace() {
        let (item, text) = word.split_once(['=', '~', '?']).unwrap();
        let item = Vec::from_iter(item.split_terminator('/'));
        if word.contains('?') { facts.gap(&item, "denied") } else { facts.setting(&item, text, word.contains('~')) }
    }
    facts
}

fn judged(a: &Facts, b: &Facts) -> KindReport {
    let options = Options { ignored: Some(Arc::new(|item: &str| item == "own")), ..Options::default() };
    super::facts(Kind::Topics, [a, b], &options)
}

#[test]
fn gap_is_never_equal_and_hides_no_known_difference() {
    for (a, b, verdict, differences) in [
        ("t=1", "t=1", Equal, 0),
        ("t=1 ?", "t=1 ?", Unknown, 0),
        ("t=1", "?", Unknown, 0),
        ("t=1 ?", "", Different, 1),
        ("t=1", "t=2 ?", Different, 1),
        ("t/x=1 u/x=1", "t?", Different, 1),
        ("t=1 t/x=1 t/y=1 t2=1", "", Different, 2),
        ("t~1", "", Equal, 0),
        ("t~1", "t=1", Equal, 0),
        ("t~1", "t~2", Different, 1),
        ("own/x=1 own/y?", "", Equal, 0),
        ("owner=1", "", Different, 1),
    ] {
        for report in [judged(&facts(a), &facts(b)), judged(&facts(b), &facts(a))] {
            assert_eq!((report.verdict, report.differences_total), (verdict, differences), "{a} | {b}");
        }
    }
    for (other, verdict) in [("", Skipped), ("s=1", Unknown), ("?", Unknown)] {
        assert_eq!(judged(&Facts::absent(Absent::Registry), &facts(other)).verdict, verdict);
    }
}

#[test]
fn repeated_finding_gives_way_to_another_one() {
    let report = judged(&facts("a/x=1 b/x=1 c/x=1 d/x=1 e/x=1 f/x=1 f/y=1 g/x=1"), &facts(""));
    let items = Vec::from_iter(report.differences.iter().map(|finding| finding.item.as_str()));
    assert_eq!((report.differences_total, items), (8, vec!["a/x", "b/x", "c/x", "d/x", "f/y"]));
}

#[test]
fn copy_may_be_behind_but_not_ahead() {
    let offset = |offset, text: &str| Value::Offset(offset, text.to_owned());
    let log = |start, stable, end| Value::Log(Log { start, stable, end, is_compacted: None });
    let jobs = |next, open: &[(i64, u32, Option<i64>)]| {
        let job = |&(offset, attempts, waits_until_ms)| (offset, Job { attempts, is_dying: false, waits_until_ms });
        Value::Jobs(Jobs { next, open: open.iter().map(job).collect(), ..Jobs::default() })
    };
    let rough = |next| Value::Jobs(Jobs { next, is_rough: true, ..Jobs::default() });
    for (a, b, verdict, by) in [
        (offset(5, ""), offset(3, ""), Behind, 2),
        (offset(5, ""), offset(6, ""), Different, 0),
        (offset(5, "x"), offset(5, ""), Different, 0),
        (log(0, 9, 9), log(0, 4, 4), Behind, 5),
        (log(0, 4, 9), log(0, 4, 4), Behind, 5),
        (log(0, 4, 9), log(0, 4, 9), Unknown, 0),
        (log(0, 9, 9), log(2, 9, 9), Different, 0),
        (log(2, 9, 9), log(0, 9, 9), Behind, 2),
        (jobs(4, &[(2, 0, None), (3, 0, None)]), jobs(2, &[]), Equal, 0),
        (jobs(201, &[(0, 0, None)]), jobs(0, &[]), Behind, 200),
        (jobs(9, &[(2, 2, None)]), jobs(9, &[(2, 1, None), (5, 0, None)]), Behind, 2),
        (jobs(9, &[(2, 1, None)]), jobs(9, &[]), Different, 0),
        (jobs(9, &[(2, 1, Some(7))]), jobs(9, &[(2, 1, None)]), Different, 0),
        (Value::Jobs(Jobs { next: 9, returned: vec![0, 2, 1], ..Jobs::default() }), jobs(9, &[]), Different, 0),
        (rough(2), jobs(9, &[(2, 1, None)]), Unknown, 0),
        (Value::Erased([(1, 5)].into()), Value::Erased([(2, 5)].into()), Different, 0),
    ] {
        let [a, b] = [a, b].map(|value| Facts { values: [(vec!["t".to_owned()], value)].into(), ..Facts::default() });
        let report = judged(&a, &b);
        assert_eq!((report.verdict, report.behind_by), (verdict, by), "{a:?} {b:?}");
    }
}
