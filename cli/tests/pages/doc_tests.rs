//! Tests that no example in a comment goes untested. Most libraries have `doctest = false`, because rustdoc has to read a
//! whole library to find that it has no examples.

use std::path::Path;

use crate::messages::read_sources;
use crate::packages::{name, packages};
use crate::page::root;

#[test]
fn doc_tests_are_on_in_exactly_the_libraries_with_examples() {
    for package in packages(&root().join("Cargo.toml")) {
        for library in package["targets"].as_array().expect("targets").iter().filter(|it| it["kind"][0] == "lib") {
            let mut sources = String::new();
            read_sources(
                Path::new(library["src_path"].as_str().expect("a path")).parent().expect("a folder"),
                &mut sources,
            );
            assert_eq!(library["doctest"], has_example(&sources), "`doctest` in the Cargo.toml of {}", name(&package));
        }
    }
}

/// Returns whether a doc comment has a block that rustdoc compiles.
fn has_example(sources: &str) -> bool {
    let comments = sources.lines().map(str::trim).filter_map(|it| it.strip_prefix("///").or(it.strip_prefix("//!")));
    let mut openings = comments.filter_map(|comment| comment.trim().strip_prefix("```")).step_by(2);
    openings.any(|tag| matches!(tag, "" | "no_run" | "should_panic" | "compile_fail") || tag.starts_with("rust"))
}
