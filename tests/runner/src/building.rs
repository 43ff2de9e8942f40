//! Has cargo build test programs, and the programs that they start.

use std::io;
use std::path::PathBuf;

use serde_json::Value;

use crate::cargo::{self, SAME_FEATURES};
use crate::workspace::{Kind, Target};

/// The test programs that start the program `flowstone`.
const STARTING_FLOWSTONE: [&str; 6] = ["bare", "faults", "http", "pages", "process", "streams"];

/// The examples that the tests of `streams` start. The others are not built; clippy checks them.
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

/// What cargo has built.
#[derive(Debug, Default)]
pub(crate) struct Built<'a> {
    pub(crate) programs: Vec<Program<'a>>,
    /// Path of the program `flowstone`, if a test needs it.
    pub(crate) flowstone: Option<PathBuf>,
}

/// A test program that cargo has built.
#[derive(Debug)]
pub(crate) struct Program<'a> {
    pub(crate) target: &'a Target,
    pub(crate) file: PathBuf,
    /// The folder of its package.
    pub(crate) package: PathBuf,
}

/// Builds the `wanted` targets. `is_all` says that the workspace has no others.
pub(crate) fn build<'a>(wanted: &[&'a Target], is_all: bool, variables: &[(&str, &str)]) -> io::Result<Built<'a>> {
    let mut built = Built::default();
    for arguments in commands(wanted, is_all) {
        let mut command = cargo::command();
        command.args(arguments).arg("--message-format=json-render-diagnostics").envs(variables.iter().copied());
        for line in cargo::output_of(&mut command)?.lines() {
            let message: Value = serde_json::from_str(line)?;
            let (Some(file), Some(name), Some(manifest)) =
                (message["executable"].as_str(), message["target"]["name"].as_str(), message["manifest_path"].as_str())
            else {
                continue;
            };
            let package = PathBuf::from(manifest).with_file_name("");
            if message["profile"]["test"] == true {
                let target = wanted.iter().find(|target| target.name == name && package.ends_with(&target.folder));
                built.programs.extend(target.map(|target| Program { target, file: file.into(), package }));
            } else if name == "flowstone" {
                built.flowstone = Some(file.into());
            }
        }
    }
    built.programs.sort_by(|a, b| a.file.cmp(&b.file));
    Ok(built)
}

/// Returns cargo's arguments for each command of the build.
///
/// Cargo selects the tests inside libraries only by package, and the flag applies to all selected packages. So they
/// need a command of their own, unless they are wanted in each package. One command keeps the cores busier.
fn commands(wanted: &[&Target], is_all: bool) -> Vec<Vec<String>> {
    let command = |start: &str, flags: Vec<String>| {
        (!flags.is_empty()).then(|| start.split(' ').map(str::to_owned).chain(flags).collect())
    };
    let of = |kind| wanted.iter().filter(move |target| target.kind == kind && !is_all);
    let packages = |kind| of(kind).map(|target| format!("--package={}", target.package)).collect();
    let mut programs: Vec<_> = of(Kind::Test).map(|target| format!("--test={}", target.name)).collect();
    if is_all {
        programs.push("--tests".to_owned());
    }
    if wanted.iter().any(|target| STARTING_FLOWSTONE.contains(&target.name.as_str())) {
        programs.push("--bin=flowstone".to_owned());
    }
    if wanted.iter().any(|target| target.name == "streams") {
        programs.extend(EXAMPLES.map(|name| format!("--example={name}")));
    }
    let mut libraries: Vec<String> = packages(Kind::Library);
    let has_library = |target: &&Target| of(Kind::Library).any(|library| library.package == target.package);
    if wanted.iter().all(has_library) && programs.iter().all(|flag| flag.starts_with("--test=")) {
        libraries.append(&mut programs);
    }
    let commands = [
        command(&format!("test --no-run --lib {SAME_FEATURES}"), libraries),
        command(&format!("test --no-run --bins {SAME_FEATURES}"), packages(Kind::Binary)),
        command("build --workspace --profile=test", programs),
    ];
    commands.into_iter().flatten().collect()
}
