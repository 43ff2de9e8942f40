//! Checks the marks on code that reads what older releases have stored, and that no code serves only older programs.
//! `docs/internals/compatibility.md` has the rules.

use flowstone_basics::levels::RELEASES;

use crate::messages::read_sources;
use crate::page::root;

/// Folders with code of the program or of its libraries.
const FOLDERS: &str =
    "basics broker cli/src client coordination features protocol replication security storage streams tools web";

/// Returns the lines of the sources that contain `text`.
fn lines_with(text: &str) -> Vec<String> {
    let mut sources = String::new();
    for folder in FOLDERS.split(' ') {
        read_sources(&root().join(folder), &mut sources);
    }
    sources.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

/// Returns whether `line` is a comment that begins with the mark, a release and a reason.
fn is_valid_mark(line: &str) -> bool {
    let mark = line.trim_start().strip_prefix("// STORED(").and_then(|rest| rest.split_once("): "));
    mark.is_some_and(|(name, reason)| RELEASES.iter().any(|release| release.name == name) && !reason.is_empty())
}

#[test]
fn each_mark_names_a_release_and_a_reason() {
    let marks = lines_with("STORED(");
    assert!(marks.len() > 15, "the sources were not read: {} marks", marks.len());

    let invalid: Vec<&String> = marks.iter().filter(|line| !is_valid_mark(line)).collect();
    assert!(invalid.is_empty(), "write `// STORED(release): Reason.` with a name from `RELEASES`: {invalid:#?}");
}

#[test]
fn mark_without_a_known_release_or_a_reason_is_invalid() {
    assert!(is_valid_mark("    // STORED(0.3.0): Its entries erase one key each."));
    assert!(!is_valid_mark("// STORED(0.3): Its entries erase one key each."));
    assert!(!is_valid_mark("// STORED(0.3.0)"));
}

#[test]
fn no_code_is_kept_for_older_programs() {
    // In two parts, so that a search of the repository finds no mark here.
    for mark in [concat!("COMPAT", "("), concat!("#[", "deprecated")] {
        let found = lines_with(mark);
        assert!(found.is_empty(), "delete the code, or make it plain behaviour without `{mark}`: {found:#?}");
    }
}
