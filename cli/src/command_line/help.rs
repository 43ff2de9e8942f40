//! Arranges the help: lists the commands under headings, and ends each command's help with its page of the manual.

use crate::output::wrap;
use clap::Command;

/// Each heading with its commands, and each command with its page.
const HEADINGS: &[(&str, &[(&str, &str)])] = &[
    ("Start", &[("dev", "quickstart"), ("docs", "command-line"), ("doctor", "troubleshooting")]),
    (
        "Write and read",
        &[
            ("topic", "concepts"),
            ("produce", "command-line"),
            ("consume", "command-line"),
            ("group", "skip-or-resend"),
            ("queue", "queues"),
            ("key", "event-sourcing"),
            ("schema", "schemas"),
            ("table", "tables"),
            ("pipe", "pipes"),
            ("streams", "streams"),
            ("sql", "sql"),
            ("txn", "guarantees"),
        ],
    ),
    (
        "Run a cluster",
        &[
            ("broker", "cluster"),
            ("config", "configuration"),
            ("cluster", "cluster"),
            ("broker-admin", "cluster"),
            ("partition", "cluster"),
            ("autopilot", "autopilot"),
            ("apply", "command-line"),
            ("export", "command-line"),
        ],
    ),
    ("Keep copies", &[("archive", "backup"), ("backup", "backup"), ("mirror", "mirroring")]),
    (
        "Control access",
        &[
            ("user", "security"),
            ("role", "security"),
            ("acl", "security"),
            ("quota", "security"),
            ("space", "teams"),
            ("cert", "security"),
            ("whoami", "security"),
            ("client", "usage"),
        ],
    ),
    ("Measure and inspect", &[("bench", "performance"), ("verify", "guarantees"), ("debug", "troubleshooting")]),
    ("Set up your shell", &[("profile", "command-line"), ("completion", "command-line")]),
];

/// Returns `model` with the arranged help.
///
/// clap has only one heading for all commands, so they are hidden from its list, and the template gets ours. Hidden
/// commands are not completed by a shell, so the result is only for printing help.
pub(super) fn arranged(model: Command) -> Command {
    let template = format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}{{all-args}}{{after-help}}", list(&model));
    let model = model.mut_subcommands(|command| {
        let page = commands().find(|(name, _)| *name == command.get_name()).map_or("", |(_, page)| page);
        let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        command.hide(true).after_help(format!("{examples}\n\nIn the manual: flowstone docs {page}"))
    });
    model.override_usage("flowstone [OPTIONS] <COMMAND>").help_template(template)
}

fn commands() -> impl Iterator<Item = (&'static str, &'static str)> {
    HEADINGS.iter().flat_map(|(_, commands)| commands.iter().copied())
}

fn list(model: &Command) -> String {
    let heading_style = model.get_styles().get_header();
    let name_style = model.get_styles().get_literal();
    let name_width = commands().map(|(name, _)| name.len()).max().unwrap_or(0);
    let indent = " ".repeat(name_width + 4);
    let width = wrap::width();
    let mut list = String::new();
    for (heading, commands) in HEADINGS {
        list += &format!("{heading_style}{heading}:{heading_style:#}\n");
        for (name, _) in *commands {
            let about = model.find_subcommand(name).and_then(Command::get_about).map(ToString::to_string);
            let about = wrap::filled(&about.unwrap_or_default(), &indent, &indent, width);
            list += &format!("  {name_style}{name:name_width$}{name_style:#}  {}", about.trim_start());
        }
        list.push('\n');
    }
    list
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::{model, parse};
    use flowstone_manual::Manual;
    use std::ffi::OsString;

    fn help(line: &str) -> String {
        let arguments: Vec<OsString> = line.split(' ').map(Into::into).collect();
        parse(&arguments).expect_err(line).to_string()
    }

    #[test]
    fn every_command_is_under_exactly_one_heading() {
        let model = model();
        let mut defined: Vec<&str> = model.get_subcommands().map(Command::get_name).collect();
        let mut listed: Vec<&str> = commands().map(|(name, _)| name).collect();
        defined.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, defined);
    }

    #[test]
    fn every_way_to_ask_for_help_shows_the_headings() {
        for line in ["flowstone --help", "flowstone -h", "flowstone help"] {
            let help = help(line);
            assert!(help.contains("\nKeep copies:\n  archive ") && !help.contains("Commands:"), "{help}");
        }
    }

    #[test]
    fn help_of_each_command_names_a_page_that_exists() {
        let manual = Manual::carried();
        for (name, place) in commands() {
            assert!(help(&format!("flowstone {name} --help")).contains(&format!("flowstone docs {place}\n")), "{name}");
            assert!(manual.resolve(place).is_some(), "{name} names {place}");
        }
    }
}
