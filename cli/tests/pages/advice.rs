//! Tests that `tests/advice.md` lists every `advice!` in the sources, and that its test exists and quotes it.

use crate::messages::read_sources;
use crate::page::root;
use std::collections::BTreeSet;

/// Folders with advice or with its tests.
const FOLDERS: &str = "broker cli/src cli/tests/http cli/tests/process client coordination features replication storage tests/chaos tools web/src";
const TABLE_HEAD: &str = "| test | advice |\n|---|---|\n";
/// Stands for the name of a test if none can make the state.
const NOT_TESTED: &str = "not_tested";
/// Number of such pieces of advice. It may only shrink. The page has the reasons.
const NOT_TESTED_COUNT: usize = 4;
/// Minimum length of the part of an advice that its test quotes.
const QUOTED_MIN: usize = 12;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Advice<'a> {
    test: &'a str,
    text: &'a str,
}

impl Advice<'_> {
    /// Returns whether the text has words of its own, and does not only pass on those of a variable.
    fn has_own_words(&self) -> bool {
        self.text.split(['{', '}']).step_by(2).any(|fixed| fixed.len() >= QUOTED_MIN)
    }

    fn is_quoted_in(&self, code: &str) -> bool {
        code.split('"').any(|literal| literal.len() >= QUOTED_MIN && self.text.contains(literal))
    }
}

fn sources() -> String {
    let mut sources = String::new();
    FOLDERS.split(' ').for_each(|folder| read_sources(&root().join(folder), &mut sources));
    sources
}

fn all_advice(sources: &str) -> Vec<Advice<'_>> {
    let calls = sources.split("advice!(").skip(1).map(|call| {
        let (test, rest) = call.split_once(',').expect("the name of a test");
        Advice { test: test.trim(), text: rest.split('"').nth(1).expect("a text") }
    });
    calls.collect()
}

/// Returns the code of the test `name`.
fn test_named<'a>(sources: &'a str, name: &str) -> Option<&'a str> {
    let (before, rest) = sources.split_once(&format!("fn {name}()"))?;
    let attributes = before.rsplit("\n\n").next()?;
    rest.split("\n}\n").next().filter(|_| attributes.contains("#[test]") || attributes.contains("#[tokio::test"))
}

#[test]
fn each_advice_names_a_test_that_quotes_it() {
    let sources = sources();
    assert!(!sources.contains("from_advice_macro"), "use `advice!`");
    let (untested, tested): (Vec<_>, Vec<_>) =
        all_advice(&sources).into_iter().partition(|advice| advice.test == NOT_TESTED);
    assert_eq!(untested.len(), NOT_TESTED_COUNT, "new advice needs a test");
    for advice in tested {
        let Advice { test, text } = advice;
        let code = test_named(&sources, test).unwrap_or_else(|| panic!("there is no test `{test}` for: {text}"));
        assert!(advice.is_quoted_in(code) || !advice.has_own_words(), "`{test}` quotes no part of: {text}");
    }
}

#[test]
fn page_lists_all_advice() {
    let sources = sources();
    let path = root().join("tests/advice.md");
    let page = std::fs::read_to_string(&path).expect("the page");
    let (introduction, listed) = page.split_once(TABLE_HEAD).expect("the table");
    let sorted = BTreeSet::from_iter(all_advice(&sources));
    let rows: String =
        sorted.iter().map(|advice| format!("| {} | {} |\n", advice.test, advice.text.replace('`', ""))).collect();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return std::fs::write(path, [introduction, TABLE_HEAD, &rows].concat()).expect("written");
    }
    assert!(listed == rows, "tests/advice.md is out of date; run `UPDATE_DOCS=1 cargo t --test pages advice`");
}
