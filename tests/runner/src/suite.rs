//! Has cargo build the test programs, and lists their tests.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs, io, slice};

use serde_json::Value;

/// Programs whose tests share clusters. All tests of such a program run in one process.
const SHARING: [&str; 1] = ["http"];
/// Number of tests that run at once in such a process. A shared cluster ends whenever no test uses it.
const SHARING_THREADS: usize = 4;

/// The examples that tests start. The others are not built; clippy checks them.
const EXAMPLES: [&str; 10] = [
    "bank",
    "change_capture",
    "deliveries",
    "hashtags_postgres",
    "joins",
    "large_state",
    "queries",
    "timers_and_patterns",
    "windows",
    "word_count",
];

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

/// A test program that cargo has built.
struct Program {
    name: String,
    file: PathBuf,
    package: PathBuf,
}

/// What cargo has built.
pub(crate) struct Built {
    programs: Vec<Program>,
    /// Path of the program `flowstone`.
    flowstone: PathBuf,
    /// Ids of our packages that have doc tests.
    documented: BTreeSet<String>,
}

impl Suite {
    /// Builds all tests. Keeps those whose label contains one of `names`, or all if there are no names.
    pub(crate) fn build(names: &[String]) -> io::Result<Self> {
        let Built { programs, flowstone, documented } = build_programs()?;
        let is_wanted = |label: &str| names.is_empty() || names.iter().any(|name| label.contains(name));
        let (mut by_program, mut ignored) = (Vec::new(), 0);
        for program in &programs {
            let (skipped, mut wanted) = (program.list(&["--ignored"])?, program.list(&[])?);
            wanted.retain(|name| is_wanted(&format!("{} {name}", program.name)));
            ignored += wanted.extract_if(.., |name| skipped.contains(name)).count();
            by_program.push(program.tests(&wanted, &flowstone));
        }
        let mut tests = interleaved(by_program);
        if is_wanted("documentation") {
            let mut command = cargo();
            // With `--workspace`, cargo would also visit the libraries that have `doctest = false`.
            command
                .args(["test", "--doc", "--no-fail-fast"])
                .args(documented.iter().map(|id| format!("--package={id}")));
            tests.insert(0, Test { program: "documentation".to_owned(), label: "documentation".to_owned(), command });
        }
        if tests.is_empty() {
            return Err(io::Error::other(format!("no test's program or name contains one of {names:?}")));
        }
        let folder = flowstone.with_file_name("test-results");
        fs::create_dir_all(&folder)?;
        Ok(Self { tests, ignored, folder })
    }
}

impl Program {
    fn command(&self) -> Command {
        let mut command = Command::new(&self.file);
        command.current_dir(&self.package).env("CARGO_MANIFEST_DIR", &self.package);
        command
    }

    /// Returns the names of the tests that `flags` select.
    fn list(&self, flags: &[&str]) -> io::Result<Vec<String>> {
        let listed = output_of(self.command().args(["--list", "--format", "terse"]).args(flags))?;
        Ok(listed.lines().filter_map(|line| line.strip_suffix(": test")).map(str::to_owned).collect())
    }

    /// Returns the processes that run the tests with these names.
    fn tests(&self, names: &[String], flowstone: &Path) -> Vec<Test> {
        let test = |label: &str, flags: &[&str], names: &[String]| {
            let mut command = self.command();
            // Without the variable, each fault test would ask cargo for the program.
            command.args(flags).arg("--exact").args(names).env("FLOWSTONE_BIN", flowstone);
            Test { program: self.name.clone(), label: format!("{} {label}", self.name), command }
        };
        if SHARING.contains(&self.name.as_str()) && names.len() > 1 {
            let flags = ["--show-output", &format!("--test-threads={SHARING_THREADS}")];
            return vec![test(&format!("({} tests in one process)", names.len()), &flags, names)];
        }
        names.iter().map(|name| test(name, &["--nocapture"], slice::from_ref(name))).collect()
    }
}

/// Builds the test programs, and the programs that they start.
pub(crate) fn build_programs() -> io::Result<Built> {
    let mut command = cargo();
    command.args([
        "build",
        "--workspace",
        "--profile",
        "test",
        "--tests",
        "--message-format",
        "json-render-diagnostics",
    ]);
    command.args(EXAMPLES.map(|name| format!("--example={name}")));
    let (mut programs, mut flowstone, mut documented) = (Vec::new(), None, BTreeSet::new());
    for line in output_of(&mut command)?.lines() {
        let message: Value = serde_json::from_str(line)?;
        if message["target"]["doctest"] == true {
            documented.extend(message["package_id"].as_str().filter(|id| id.starts_with("path+")).map(str::to_owned));
        }
        let (Some(file), Some(name), Some(manifest)) =
            (message["executable"].as_str(), message["target"]["name"].as_str(), message["manifest_path"].as_str())
        else {
            continue;
        };
        if message["profile"]["test"] == true {
            let package = Path::new(manifest).with_file_name("");
            programs.push(Program { name: name.to_owned(), file: file.into(), package });
        } else if name == "flowstone" {
            flowstone = Some(file.into());
        }
    }
    programs.sort_by(|a, b| a.file.cmp(&b.file));
    let flowstone = flowstone.ok_or_else(|| io::Error::other("cargo has not built the program `flowstone`"))?;
    Ok(Built { programs, flowstone, documented })
}

fn cargo() -> Command {
    let mut command = Command::new(env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo")));
    // Cargo has set these for this program. A build script that watches one of them would run again.
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    command
}

fn output_of(command: &mut Command) -> io::Result<String> {
    let output = command.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("{} ended with {}", command.get_program().display(), output.status)));
    }
    String::from_utf8(output.stdout).map_err(io::Error::other)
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

    #[test]
    fn tests_that_share_clusters_get_one_process_and_others_one_each() {
        let arguments = |program: &str, names: &[&str]| -> Vec<String> {
            let program = Program { name: program.into(), file: "file".into(), package: ".".into() };
            let tests = program.tests(&names.iter().map(|&it| it.into()).collect::<Vec<_>>(), Path::new("flowstone"));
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
