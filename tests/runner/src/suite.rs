//! Lists the selected tests, and makes the commands that run them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io, slice};

use crate::building::{self, Built, Program};
use crate::cargo::{self, SAME_FEATURES};
use crate::selection::{DOCUMENTATION, Selection};
use crate::workspace::Target;

/// Programs whose tests share clusters. All tests of such a program run in one process.
const SHARING: [&str; 1] = ["http"];
/// Number of tests that run at once in such a process. A shared cluster ends whenever no test uses it.
const SHARING_THREADS: usize = 4;

/// What one process runs: one test, the tests of a program in [`SHARING`], or all tests of the documentation.
#[derive(Debug)]
pub(crate) struct Test {
    /// The program's name.
    pub(crate) program: String,
    /// The program's name and the test's name.
    pub(crate) label: String,
    pub(crate) command: Command,
}

/// The tests to run, in the order in which they start.
#[derive(Debug)]
pub(crate) struct Suite {
    pub(crate) tests: Vec<Test>,
    /// Number of tests that are marked with `#[ignore]`.
    pub(crate) ignored: usize,
    /// Folder for the tests' output and their times.
    pub(crate) folder: PathBuf,
}

impl Suite {
    /// Builds those of `targets` that `selection` needs, and keeps the tests that it asks for.
    pub(crate) fn build(selection: &Selection, targets: &[Target]) -> io::Result<Self> {
        let mut needed = Vec::new();
        for target in targets {
            if selection.needs(target)? {
                needed.push(target);
            }
        }
        let Built { programs, flowstone } =
            building::build(&needed, needed.len() == targets.len(), selection.variables())?;
        let (mut by_program, mut ignored) = (Vec::new(), 0);
        for program in &programs {
            let (skipped, mut wanted) = (program.list(&["--ignored"])?, program.list(&[])?);
            wanted.retain(|name| selection.wants(program.target, name));
            ignored += wanted.extract_if(.., |name| skipped.contains(name)).count();
            by_program.push(program.tests(&wanted, flowstone.as_deref()));
        }
        let mut tests = interleaved(by_program);
        if selection.wants_documentation() {
            tests.insert(0, documentation(targets, selection.variables()));
        }
        if tests.is_empty() {
            return Err(io::Error::other("no test matches: name a package's folder, or a part of a test's name"));
        }
        let folder = env::current_exe()?.with_file_name("test-results");
        fs::create_dir_all(&folder)?;
        Ok(Self { tests, ignored, folder })
    }
}

/// Returns the process that runs the examples in the comments of `targets`.
fn documentation(targets: &[Target], variables: &[(&str, &str)]) -> Test {
    let mut command = cargo::command();
    // With `--workspace`, cargo would also visit the libraries that have `doctest = false`.
    command.args(["test", "--doc", "--no-fail-fast", SAME_FEATURES]).envs(variables.iter().copied());
    command.args(targets.iter().filter(|it| it.has_doc_tests).map(|it| format!("--package={}", it.package)));
    Test { program: DOCUMENTATION.to_owned(), label: DOCUMENTATION.to_owned(), command }
}

impl Program<'_> {
    fn command(&self) -> Command {
        let mut command = Command::new(&self.file);
        command.current_dir(&self.package).env("CARGO_MANIFEST_DIR", &self.package);
        command
    }

    /// Returns the names of the tests that `flags` select.
    fn list(&self, flags: &[&str]) -> io::Result<Vec<String>> {
        let listed = cargo::output_of(self.command().args(["--list", "--format", "terse"]).args(flags))?;
        Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    /// Returns the processes that run the tests with these names.
    fn tests(&self, names: &[String], flowstone: Option<&Path>) -> Vec<Test> {
        let test = |label: &str, flags: &[&str], names: &[String]| {
            let mut command = self.command();
            // Without the variable, each fault test would ask cargo for the program.
            command.args(flags).arg("--exact").args(names).envs(flowstone.map(|it| ("FLOWSTONE_BIN", it)));
            Test { program: self.target.name.clone(), label: format!("{} {label}", self.target.name), command }
        };
        if SHARING.contains(&self.target.name.as_str()) && names.len() > 1 {
            let flags = ["--show-output", &format!("--test-threads={SHARING_THREADS}")];
            return vec![test(&format!("({} tests in one process)", names.len()), &flags, names)];
        }
        names.iter().map(|name| test(name, &["--nocapture"], slice::from_ref(name))).collect()
    }
}

/// Takes one item of each list in turn. So tests that compute run beside tests that wait. Programs with few tests have
/// the slow ones, and are done early.
fn interleaved<T>(lists: Vec<Vec<T>>) -> Vec<T> {
    let mut numbered: Vec<_> = lists.into_iter().flat_map(|list| list.into_iter().enumerate()).collect();
    numbered.sort_by_key(|(turn, _)| *turn);
    numbered.into_iter().map(|(_, item)| item).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Kind;

    #[test]
    fn tests_that_share_clusters_get_one_process_and_others_one_each() {
        let arguments = |program: &str, names: &[&str]| -> Vec<String> {
            let (package, folder, sources) = Default::default();
            let target =
                Target { name: program.into(), kind: Kind::Test, package, folder, sources, has_doc_tests: false };
            let program = Program { target: &target, file: "file".into(), package: ".".into() };
            let tests = program.tests(&names.iter().map(|&it| it.into()).collect::<Vec<_>>(), None);
            let joined = |test: &Test| test.command.get_args().collect::<Vec<_>>().join(" ".as_ref());
            tests.iter().map(|test| joined(test).display().to_string()).collect()
        };
        assert_eq!(arguments("http", &["a", "b"]), ["--show-output --test-threads=4 --exact a b"]);
        assert_eq!(arguments("kafka", &["a", "b"]), ["--nocapture --exact a", "--nocapture --exact b"]);
        // A program without names would run all its tests.
        assert_eq!(arguments("http", &[]), [""; 0]);
    }

    #[test]
    fn lists_take_turns_and_lose_nothing() {
        assert_eq!(interleaved(vec![vec![1, 4, 6], vec![], vec![2], vec![3, 5]]), [1, 2, 3, 4, 5, 6]);
    }
}
