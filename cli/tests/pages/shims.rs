//! Checks the marks of shims, which `docs/internals/compatibility.md` describes.

use flowstone_basics::levels::RELEASES;

use crate::messages::read_sources;
use crate::page::root;

/// Folders with code of the program or of its libraries.
const FOLDERS: &str =
    "basics broker cli/src client coordination features protocol replication security storage streams tools web";

/// Returns whether `line` is a comment that begins with the mark, a release and a reason.
fn is_valid_mark(line: &str) -> bool {
    let mark = line.trim_start().strip_prefix("// COMPAT(").and_then(|rest| rest.split_once("): "));
    mark.is_some_and(|(name, reason)| RELEASES.iter().any(|release| release.name == name) && !reason.is_empty())
}

#[test]
fn each_mark_names_a_release_and_a_reason() {
    let mut sources = String::new();
    for folder in FOLDERS.split(' ') {
        read_sources(&root().join(folder), &mut sources);
    }
    let marks: Vec<&str> = sources.lines().filter(|line| line.contains("COMPAT(")).collect();
    assert!(marks.len() > 50, "the sources were not read: {} marks", marks.len());

    let invalid: Vec<&str> = marks.into_iter().filter(|line| !is_valid_mark(line)).collect();
    assert!(invalid.is_empty(), "write `// COMPAT(release): Reason.` with a name from `RELEASES`: {invalid:#?}");
}

#[test]
fn mark_without_a_known_release_or_a_reason_is_invalid() {
    assert!(is_valid_mark("    // COMPAT(0.3.0): Its brokers erase one key with each call."));
    assert!(!is_valid_mark("// COMPAT(0.3): Its brokers erase one key with each call."));
    assert!(!is_valid_mark("// COMPAT(0.3.0)"));
}
