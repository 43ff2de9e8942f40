//! Tests that the commands in the documentation are valid. `flowstone` commands are parsed by the program, `cargo`
//! commands are compared with the packages and targets of the workspace.

use crate::names::{is_setting, settings};
use crate::page::{pages, root};
use crate::shell;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;

/// Language tags of the Markdown code blocks that are treated as shell commands.
const SHELLS: [&str; 2] = ["", "sh"];
/// Command groups that the documentation may mention without the leading `flowstone`, as in `topic trim`.
const GROUPS: [&str; 13] = [
    "acl",
    "broker-admin",
    "cert",
    "cluster",
    "debug",
    "group",
    "partition",
    "profile",
    "quota",
    "role",
    "topic",
    "txn",
    "user",
];
/// Commands that the documentation may mention with flags but without the leading `flowstone`, as in `consume -e`.
const SINGLE: [&str; 4] = ["consume", "dev", "produce", "verify"];
/// Name of a nonexistent profile. Selecting it makes a command exit after parsing its arguments, before it contacts a
/// cluster.
const NO_PROFILE: &str = "not-on-this-machine";
/// Text that ends every clap usage error, by which the test recognizes rejected arguments.
const REFUSAL: &str = "For more information, try '--help'";

/// Makes one word of a documented command runnable: strips the brackets around optional arguments, and replaces a
/// placeholder such as `ID` by `1`. Returns `None` if nothing is left of the word.
fn filled_in(word: &str) -> Option<String> {
    let word = word.trim_start_matches('[').trim_end_matches("...").trim_end_matches(']');
    let is_placeholder = !word.is_empty() && word.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let value = if is_placeholder { "1" } else { word };
    (!value.is_empty()).then(|| value.to_owned())
}

/// Returns the arguments of all `flowstone` commands in the documentation, each with the pages that contain it.
fn own_commands() -> BTreeMap<Vec<String>, BTreeSet<String>> {
    let mut found = BTreeMap::<Vec<String>, BTreeSet<String>>::new();
    let mut add = |page: &str, words: &[String], is_whole: bool| {
        let mut arguments: Vec<String> = words.iter().filter_map(|word| filled_in(word)).collect();
        // These commands would start a broker, or create a profile or files that other commands then use.
        let acts =
            arguments.first().is_some_and(|command| ["broker", "cert", "dev", "profile"].contains(&command.as_str()));
        if !is_whole || acts {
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

#[test]
fn packages_and_targets_in_cargo_commands_exist() {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let metadata = Command::new(cargo)
        .args(["metadata", "--no-deps", "--offline", "--format-version", "1"])
        .current_dir(root())
        .output()
        .expect("cargo");
    let metadata: Value = serde_json::from_slice(&metadata.stdout).expect("JSON");
    let text = |value: &Value| value.as_str().expect("a name").to_owned();
    let packages = metadata["packages"].as_array().expect("packages");
    let mut known = BTreeSet::new();
    for package in packages {
        known.insert(("-p", text(&package["name"])));
        known
            .extend(package["features"].as_object().expect("features").keys().map(|name| ("--features", name.clone())));
        for target in package["targets"].as_array().expect("targets") {
            for kind in target["kind"].as_array().expect("kinds") {
                let flag = match kind.as_str() {
                    Some("bin") => "--bin",
                    Some("test") => "--test",
                    Some("example") => "--example",
                    _ => continue,
                };
                known.insert((flag, text(&target["name"])));
            }
        }
    }
    let mut checked = 0;
    for page in pages() {
        let (prose, blocks) = page.parts();
        let blocks = blocks.iter().filter(|block| SHELLS.contains(&block.language)).map(|block| block.lines.join("\n"));
        let inline = prose.into_iter().flat_map(|line| line.split('`').skip(1).step_by(2)).map(str::to_owned);
        for command in blocks.chain(inline).flat_map(|text| shell::commands(&text)) {
            let named = match command[0].strip_prefix("target/release/") {
                Some(program) => vec![("--bin", program.to_owned())],
                None if command[0] == "cargo" => {
                    // The arguments after `--` are for the program that cargo runs.
                    let own: Vec<&String> = command.iter().take_while(|word| *word != "--").collect();
                    let flag = |word: &str| {
                        ["-p", "--bin", "--test", "--example", "--features"].into_iter().find(|flag| *flag == word)
                    };
                    own.windows(2).filter_map(|pair| Some((flag(pair[0])?, pair[1].clone()))).collect()
                }
                None => continue,
            };
            for name in named {
                assert!(known.contains(&name), "{}: {} {} does not exist", page.name, name.0, name.1);
                checked += 1;
            }
        }
    }
    assert!(checked > 20, "only {checked} names were found");
}
