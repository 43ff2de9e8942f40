//! `flowstone completion SHELL`: prints a tab-completion script. The script calls this program to complete commands,
//! flags and names such as topic names; those calls are handled here too.

mod names;

use crate::failure::{Failure, Outcome};
use clap::{Arg, Args, Command};
use clap_complete::Shell;
use clap_complete::engine::ArgValueCompleter;
use clap_complete::env::{CompleteEnv, Shells};
pub(crate) use names::{Kind, listed};
use std::io::{self, Write};

/// Environment variable that the completion script sets when it requests completions.
const VARIABLE: &str = "FLOWSTONE_COMPLETE";

const EXAMPLES: &str = "\
Examples:
  source <(flowstone completion bash)     in ~/.bashrc
  source <(flowstone completion zsh)      in ~/.zshrc, below `compinit`
  flowstone completion fish | source      in ~/.config/fish/config.fish

It completes the names of topics, groups, queues, transactional ids, subjects, users, profiles and archived clusters too.";

/// Print a script with which a shell completes commands, flags and names
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct CompletionArgs {
    /// The shell
    #[arg(value_enum)]
    shell: Shell,
}

pub(crate) fn run(args: &CompletionArgs) -> Outcome {
    let shell = args.shell.to_string();
    let completer = Shells::builtins();
    let completer =
        completer.completer(&shell).ok_or_else(|| Failure::usage(format!("there are no completions for {shell}")))?;
    let mut script = Vec::new();
    completer
        .write_registration(VARIABLE, "flowstone", "flowstone", "flowstone", &mut script)
        .map_err(|error| Failure::failed(format!("cannot write the script: {error}")))?;
    if args.shell == Shell::Zsh {
        // The user may save the script as `_flowstone` in a directory of zsh's `fpath`. Then zsh runs it at the first
        // completion, and it must answer that completion too.
        script.extend_from_slice(
            b"if [ \"$funcstack[1]\" = \"_flowstone\" ]; then _clap_dynamic_completer_flowstone \"$@\"; fi\n",
        );
    }
    let mut out = io::stdout().lock();
    out.write_all(&script).and_then(|()| out.flush()).map_err(Failure::from_stdout)
}

/// If the shell started this process for tab completion, prints the candidates and exits. Otherwise does nothing.
/// `model` builds the clap definition of all commands.
pub(crate) fn answer_shell(model: fn() -> Command) {
    CompleteEnv::with_factory(model).var(VARIABLE).complete();
}

/// Enables tab completion for every argument that takes the name of something that exists, such as a topic.
pub(crate) fn with_names(command: Command) -> Command {
    let group = command.get_name().to_owned();
    command.mut_subcommands(|subcommand| {
        let name = subcommand.get_name().to_owned();
        let subcommand = subcommand.mut_args(|arg| completed(&group, &name, arg));
        with_names(subcommand)
    })
}

fn completed(group: &str, command: &str, arg: Arg) -> Arg {
    let Some(kind) = kind_of(group, command, arg.get_id().as_str()) else { return arg };
    arg.add(ArgValueCompleter::new(move |typed: &std::ffi::OsStr| names::starting_with(kind, typed)))
}

/// Returns the kind of existing thing that the argument `id` names, if any. `command` is a subcommand of `group`.
pub(crate) fn kind_of(group: &str, command: &str, id: &str) -> Option<Kind> {
    Some(match (group, command, id) {
        ("topic" | "group" | "user", "create", _) => return None,
        (_, _, "topic" | "topics") | ("topic", _, "name" | "names") => Kind::Topic,
        (_, _, "group" | "groups") => Kind::Group,
        (_, _, "queue" | "queues") => Kind::Queue,
        ("txn", _, "id") | (_, _, "transactional_id" | "transactional_ids") => Kind::TransactionalId,
        (_, _, "subject" | "subjects") => Kind::Subject,
        (_, _, "principal" | "principals" | "entity") => Kind::User,
        (_, _, "profile" | "profile_name") => Kind::Profile,
        ("archive" | "backup", _, "cluster") | (_, "restore", "cluster") => Kind::ArchivedCluster,
        ("mirror", _, "mirror") => Kind::Mirror,
        ("space", _, "space") => Kind::Space,
        ("backup", _, "hold") => Kind::Hold,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::model;

    #[test]
    fn arguments_that_take_names_are_completed() {
        let model = model();
        for (path, id) in [
            (&["topic", "describe"][..], "names"),
            (&["topic", "trim"], "name"),
            (&["topic", "delete"], "names"),
            (&["consume"], "topics"),
            (&["consume"], "group"),
            (&["produce"], "topic"),
            (&["group", "lag"], "group"),
            (&["group", "seek"], "topics"),
            (&["queue", "create"], "topics"),
            (&["queue", "work"], "queue"),
            (&["queue", "delete"], "queues"),
            (&["partition", "move"], "topic"),
            (&["txn", "abort"], "id"),
            (&["user", "passwd"], "principal"),
            (&["acl", "allow"], "topics"),
            (&["quota", "set"], "entity"),
            (&["space", "alter"], "space"),
            (&["profile", "use"], "profile_name"),
            (&["cluster", "restore"], "cluster"),
            (&["backup", "list"], "cluster"),
            (&["schema", "get"], "subject"),
            (&["backup", "release"], "hold"),
        ] {
            let command = path.iter().fold(&model, |at, word| at.find_subcommand(word).expect("a command"));
            let arg = command.get_arguments().find(|arg| arg.get_id() == id).unwrap_or_else(|| panic!("{path:?} {id}"));
            assert!(arg.get::<ArgValueCompleter>().is_some(), "{path:?} {id}");
        }
    }
}
