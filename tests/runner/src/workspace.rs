//! The test programs of the workspace, as cargo describes them before anything is built.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde_json::Value;

use crate::cargo;

/// How cargo is asked for a test program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The tests inside a library.
    Library,
    /// The tests inside a program.
    Binary,
    /// A program of tests.
    Test,
}

/// A test program that cargo can build.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) package: String,
    /// The package's folder, relative to the root of the workspace.
    pub(crate) folder: String,
    /// The folder with the target's source files.
    pub(crate) sources: PathBuf,
    pub(crate) has_doc_tests: bool,
}

/// Returns all targets that have tests.
pub(crate) fn targets() -> io::Result<Vec<Target>> {
    let described = cargo::output_of(cargo::command().args(["metadata", "--no-deps", "--format-version=1"]))?;
    let described: Value = serde_json::from_str(&described)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let folder_of = |file: &Value| Path::new(&text(file)).with_file_name("");
    let root = text(&described["workspace_root"]);
    let mut targets = Vec::new();
    for package in described["packages"].as_array().into_iter().flatten() {
        let folder = folder_of(&package["manifest_path"]);
        let folder = folder.strip_prefix(&root).map_err(io::Error::other)?.display().to_string();
        for target in package["targets"].as_array().into_iter().flatten().filter(|target| target["test"] == true) {
            targets.push(Target {
                name: text(&target["name"]),
                kind: match target["kind"][0].as_str() {
                    Some("test") => Kind::Test,
                    Some("bin") => Kind::Binary,
                    _ => Kind::Library,
                },
                package: text(&package["name"]),
                folder: folder.clone(),
                sources: folder_of(&target["src_path"]),
                has_doc_tests: target["doctest"] == true,
            });
        }
    }
    Ok(targets)
}

impl Target {
    /// Returns all words that can be part of a test's label, with spaces between them.
    pub(crate) fn words(&self) -> io::Result<String> {
        let mut words = self.name.clone();
        let mut folders = vec![self.sources.clone()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder)? {
                let path = entry?.path();
                if path.is_dir() {
                    folders.push(path);
                } else if path.extension().is_some_and(|extension| extension == "rs") {
                    words.push(' ');
                    words += &names_of_tests(&fs::read_to_string(path)?);
                }
            }
        }
        Ok(words)
    }
}

/// Returns the names of the modules and the tests in `source`. If a macro names tests, any word of `source` may be one.
fn names_of_tests(source: &str) -> String {
    let (mut names, mut is_test) = (Vec::new(), false);
    for line in source.lines().map(str::trim_start) {
        is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
        let mut words = line.split([' ', '(', ';']).skip_while(|word| !matches!(*word, "fn" | "mod"));
        match (words.next(), words.next()) {
            _ if line.starts_with("//") => {}
            (Some("mod"), Some(name)) => names.push(name),
            (Some("fn"), Some(name)) if is_test => {
                names.push(name);
                is_test = false;
            }
            _ => {}
        }
    }
    if names.iter().any(|name| name.starts_with('$')) { source.to_owned() } else { names.join(" ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_modules_and_tests_give_names() {
        let source = "pub(crate) mod kept;\nfn helper() {}\nmod tests {\n#[test]\n// A fn too.\n#[ignore]\nfn one() {}\n\
                      fn other() {}\n#[tokio::test(start_paused = true)]\nasync fn two() {}\n}";
        assert_eq!(names_of_tests(source), "kept tests one two");
    }

    #[test]
    fn tests_of_a_macro_may_have_any_name() {
        assert!(names_of_tests("#[test]\nfn $name() {}\ncases! { made_up }").contains("made_up"));
    }
}
