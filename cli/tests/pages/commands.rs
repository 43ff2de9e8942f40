//! Tests that the commands in the documentation are valid. `flowstone` commands are parsed by the program, `cargo`
//! commands are compared with the packages and targets of the repository.

use crate::names::{is_setting, settings};
use crate::packages::{name, packages};
use crate::page::{is_placeholder, pages, root};
use crate::shell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;

/// Language tags of the Markdown code blocks that are treated as shell commands.
const SHELLS: [&str; 2] = ["", "sh"];
/// Command groups that the documentation may mention without the leading `flowstone`, as in `topic trim`.
const GROUPS: [&str; 18] = [
    "acl",
    "archive",
    "backup",
    "broker-admin",
    "cert",
    "cluster",
    "debug",
    "group",
    "key",
    "mirror",
    "partition",
    "profile",
    "queue",
    "quota",
    "role",
    "topic",
    "txn",
    "user",
];
/// Commands that the documentation may mention with flags but without the leading `flowstone`, as in `consume -e`.
const SINGLE: [&str; 4] = ["consume", "dev", "produce", "verify"];
/// Flags of cargo whose values are checked.
const CARGO_FLAGS: [&str; 6] = ["-p", "--features", "--bin", "--test", "--example", "--bench"];
/// Folders from which the documentation runs programs.
const BUILT: [&str; 2] = ["target/release/", "target/dist/"];
/// Name of a nonexistent profile. Selecting it makes a command exit after parsing its arguments, before it contacts a
/// cluster.
const NO_PROFILE: &str = "not-on-this-machine";
/// Text that ends every clap usage error, by which the test recognizes rejected arguments.
const REFUSAL: &str = "For more information, try '--help'";

/// Makes one word of a documented command runnable: strips the brackets around optional arguments, and replaces a
/// placeholder such as `ID` by `1`. Returns `None` if nothing is left of the word.
fn filled_in(word: &str) -> Option<String> {
    let is_quoted_nothing = word.is_empty();
    let word = word.trim_start_matches('[').trim_end_matches("...").trim_end_matches(']');
    let value = if is_placeholder(word) { "1" } else { word };
    (is_quoted_nothing || !value.is_empty()).then(|| value.to_owned())
}

/// Returns the arguments of all `flowstone` commands in the documentation, each with the pages that contain it.
fn own_commands() -> BTreeMap<Vec<String>, BTreeSet<String>> {
    let mut found = BTreeMap::<Vec<String>, BTreeSet<String>>::new();
    let mut add = |page: &str, words: &[String], is_whole: bool| {
        let mut arguments: Vec<String> = words.iter().filter_map(|word| filled_in(word)).collect();
        // These commands would start a broker, or create a profile or files that other commands then use.
        let acts =
            arguments.first().is_some_and(|command| ["broker", "cert", "dev", "profile"].contains(&command.as_str()));
        // A comparison names its clusters itself, so a missing profile would not stop it.
        let compares = arguments.get(1).is_some_and(|command| command == "compare");
        if !is_whole || acts || compares {
            // With `--help`, the parser does not complain about missing arguments, which the page may have left out.
            arguments.push("--help".to_owned());
        }
        found.entry(arguments).or_default().insert(page.to_owned());
    };
    for page in pages() {
        for block in page.parts().1.iter().filter(|block| SHELLS.contains(&block.language)) {
            for command in shell::commands(&block.lines.join("\n")) {
                if command[0] == "flowstone" {
                    add(&page.name, &command[1..], true);
                }
            }
        }
        for code in page.inline_code() {
            let commands = shell::commands(code);
            let Some([first, rest @ ..]) = commands.first().map(Vec::as_slice) else { continue };
            let Some(second) = rest.first() else { continue };
            let is_group = GROUPS.contains(&first.as_str()) && second.starts_with(|c: char| c.is_ascii_lowercase());
            let is_single = SINGLE.contains(&first.as_str()) && second.starts_with('-');
            if first == "flowstone" && second != "help" && second != "COMMAND" {
                add(&page.name, rest, false);
            } else if is_group || is_single {
                add(&page.name, &commands[0], false);
            }
        }
    }
    found
}

/// Runs `flowstone` with these arguments and returns its usage error, if any. No broker is contacted.
fn refusal(arguments: &[String], folder: &Path) -> Option<String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_flowstone"));
    for (variable, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("FLOWSTONE_")) {
        command.env_remove(variable);
    }
    command.current_dir(folder).env("XDG_CONFIG_HOME", folder).env("FLOWSTONE_PROFILE", NO_PROFILE);
    command.args(arguments).stdin(Stdio::null());
    let has = |flag: &str| arguments.iter().any(|argument| argument == flag);
    if has("--server") && !has("--profile") && !has("--help") {
        // Add the profile to the command line, because `--server` takes precedence over the variable.
        command.args(["--profile", NO_PROFILE]);
    }
    let ended = command.output().expect("the program");
    let said = String::from_utf8_lossy(&ended.stderr).into_owned();
    (said.contains(REFUSAL) || ended.status.code() == Some(4)).then_some(said)
}

#[test]
fn commands_of_flowstone_parse() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let commands = own_commands();
    assert!(commands.len() > 150, "only {} commands were found", commands.len());
    let refused = Mutex::new(Vec::new());
    let next = Mutex::new(commands.iter());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, |cores| cores.get()) {
            scope.spawn(|| {
                loop {
                    let Some((arguments, pages)) = next.lock().expect("no panic").next() else { break };
                    if let Some(why) = refusal(arguments, folder.path()) {
                        let found = format!("{pages:?}: flowstone {}\n{why}", arguments.join(" "));
                        refused.lock().expect("no panic").push(found);
                    }
                }
            });
        }
    });
    let refused = refused.into_inner().expect("no panic");
    assert!(refused.is_empty(), "{}", refused.join("\n"));
}

#[test]
fn settings_in_commands_exist() {
    let settings = settings();
    for (arguments, pages) in own_commands() {
        let keys = arguments.iter().filter_map(|argument| Some(argument.split_once('=')?.0));
        for key in
            keys.filter(|key| key.contains('.') && key.chars().all(|c| c.is_ascii_lowercase() || ".-_".contains(c)))
        {
            assert!(is_setting(&settings, key), "{pages:?} set {key}, which does not exist");
        }
    }
}

/// Returns the valid values of [`CARGO_FLAGS`] in the workspace of `manifest`, each with its flag.
fn cargo_names(manifest: &Path) -> BTreeSet<(String, String)> {
    let mut known = BTreeSet::new();
    let mut add = |flag: &str, value: &str| known.insert((flag.to_owned(), value.to_owned()));
    for package in packages(manifest) {
        add("-p", name(&package));
        for feature in package["features"].as_object().expect("features").keys() {
            add("--features", feature);
        }
        for target in package["targets"].as_array().expect("targets") {
            for kind in target["kind"].as_array().expect("kinds") {
                add(&format!("--{}", kind.as_str().expect("a kind")), name(target));
            }
        }
    }
    known
}

/// Returns each argument of a cargo command with the word after it. A program that cargo has built counts as `--bin`.
fn cargo_arguments(command: &[String]) -> Vec<(&str, &str)> {
    if let Some(program) = BUILT.iter().find_map(|folder| command[0].strip_prefix(folder)) {
        return vec![("--bin", program)];
    }
    // The arguments after `--` are for the program that cargo runs.
    let own = command.split(|word| word == "--").next().filter(|_| command[0] == "cargo").unwrap_or_default();
    own.windows(2).map(|pair| (pair[0].as_str(), pair[1].as_str())).collect()
}

#[test]
fn packages_and_targets_in_cargo_commands_exist() {
    let mut known = BTreeMap::new();
    let mut checked = 0;
    for page in pages() {
        let blocks = page.parts().1;
        let blocks = blocks.iter().filter(|block| SHELLS.contains(&block.language)).map(|block| block.lines.join("\n"));
        for text in blocks.chain(page.inline_code().into_iter().map(str::to_owned)) {
            // Commands reach a package outside the workspace by `cd` or by `--manifest-path`.
            let mut folder = root().to_owned();
            for command in shell::commands(&text) {
                if let [cd, to] = &command[..]
                    && cd == "cd"
                    && folder.join(to).join("Cargo.toml").exists()
                {
                    folder.push(to);
                }
                let arguments = cargo_arguments(&command);
                let manifest = arguments.iter().find(|(flag, _)| *flag == "--manifest-path");
                let manifest = folder.join(manifest.map_or("Cargo.toml", |(_, path)| path));
                let known = known.entry(manifest).or_insert_with_key(|manifest| cargo_names(manifest));
                for (flag, value) in arguments {
                    if CARGO_FLAGS.contains(&flag) && !value.is_empty() && !is_placeholder(value) {
                        let named = (flag.to_owned(), value.to_owned());
                        assert!(known.contains(&named), "{}: {flag} {value} does not exist", page.name);
                        checked += 1;
                    }
                }
            }
        }
    }
    assert!(checked > 20, "only {checked} names were found");
}
