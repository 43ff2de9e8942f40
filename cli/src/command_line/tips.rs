//! Helps users who are used to Kafka's tools, rpk, nats or kcat. A command name from those tools works as an alias if
//! it has exactly one equivalent here. Other familiar names and flags produce a usage error with a tip, and so
//! do the words that people guess for a task, such as `erase`.

use clap::Command;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use std::ffi::OsString;

/// Subcommand names and their aliases, such as `ls` for `list`. An alias is not added if another subcommand already has
/// that name.
const USUAL_NAMES: &[(&str, &[&str])] = &[
    ("list", &["ls"]),
    ("describe", &["info", "show", "get"]),
    ("delete", &["rm", "remove", "del"]),
    ("create", &["add", "new"]),
    ("trim", &["trim-prefix", "delete-records"]),
    ("alter", &["update", "edit"]),
    ("info", &["describe", "show"]),
    ("health", &["status"]),
];

/// A hint for a common command-line mistake. The fields are the command (empty at top level), the wrong words that
/// trigger the hint, and the hint's text.
struct Tip(&'static str, &'static [&'static str], &'static str);

const TIPS: &[Tip] = &[
    Tip("", &["version"], "`flowstone --version`"),
    Tip(
        "",
        &["start", "server", "serve", "run", "up"],
        "`flowstone dev` runs a broker to try things out, `flowstone broker --config FILE` runs one for production",
    ),
    Tip(
        "",
        &["pub", "publish", "write", "send", "put", "producer", "console-producer"],
        "`flowstone produce TOPIC` writes records",
    ),
    Tip(
        "",
        &["sub", "subscribe", "read", "tail", "cat", "get", "consumer", "console-consumer"],
        "`flowstone consume TOPIC` reads records",
    ),
    Tip("", &["list", "ls"], "`flowstone topic list` lists the topics, `flowstone group list` the consumer groups"),
    Tip("", &["create"], "`flowstone topic create NAME` creates a topic"),
    Tip("", &["delete", "rm"], "`flowstone topic delete NAME` deletes a topic"),
    Tip("", &["describe"], "`flowstone topic describe NAME` shows a topic, `flowstone cluster info` the cluster"),
    Tip("", &["offsets", "lag"], "`flowstone group lag GROUP` shows how far behind a consumer group is"),
    Tip(
        "",
        &["health", "status", "ping"],
        "`flowstone cluster health` shows the state of the cluster, `flowstone doctor` why it does not answer",
    ),
    Tip(
        "",
        &["info", "metadata", "server-info", "-L"],
        "`flowstone cluster info` shows the brokers, `flowstone partition list` where partitions are",
    ),
    Tip("", &["context", "ctx", "login"], "`flowstone profile` keeps addresses of clusters and logins under names"),
    Tip(
        "",
        &["configs", "kafka-configs"],
        "`flowstone topic alter` changes a topic's configuration, `flowstone cluster config` that of the cluster",
    ),
    Tip(
        "",
        &["restore"],
        "`flowstone topic restore NAME` restores a topic, `flowstone cluster restore` a whole cluster",
    ),
    Tip(
        "",
        &["snapshot", "tiering", "tiered-storage"],
        "`flowstone archive` and `flowstone backup` manage the archive",
    ),
    Tip("", &["check", "diagnose"], "`flowstone doctor` checks a cluster from this machine"),
    Tip("", &["bundle"], "`flowstone debug bundle` collects what a maintainer needs"),
    Tip(
        "",
        &["reassign", "reassign-partitions"],
        "`flowstone partition move` moves a partition, `flowstone partition rebalance` balances all partitions",
    ),
    Tip("", &["erase", "erasure", "forget", "gdpr"], "`flowstone key erase TOPIC KEY` erases the records of a key"),
    Tip("", &["compare", "diff"], "`flowstone cluster compare A B` checks whether two clusters are equal"),
    Tip(
        "",
        &["upgrade", "update", "downgrade", "rollback"],
        "`flowstone cluster upgrade` shows how far an upgrade is, and `flowstone docs upgrading` has the steps",
    ),
    Tip(
        "",
        &["move", "rebalance", "balance"],
        "`flowstone partition move` moves a partition, `flowstone partition rebalance` balances all partitions",
    ),
    Tip(
        "",
        &["standby", "replicate", "replication", "migrate", "copy", "sync", "mirror-maker"],
        "`flowstone mirror run FILE` copies topics to another cluster, and `flowstone docs mirroring` has the steps",
    ),
    Tip("", &["failover", "promote"], "`flowstone mirror promote` lets a standby take over"),
    Tip("", &["failback"], "`flowstone mirror reverse` prepares it, and `flowstone docs failback` has the steps"),
    Tip(
        "",
        &["console", "ui", "web", "gui", "dashboard"],
        "`flowstone dev` prints the console's address; a broker serves it at `listen.http`, see `flowstone docs console`",
    ),
    Tip("", &["undelete", "undo"], "`flowstone topic undelete NAME` brings a deleted topic back"),
    Tip("", &["seek", "reset", "rewind", "skip"], "`flowstone group seek GROUP --to start` sets a group's position"),
    Tip(
        "",
        &["replay", "resend"],
        "`flowstone topic resend` writes records again, `flowstone group seek` rereads them",
    ),
    Tip("", &["trim", "truncate", "purge"], "`flowstone topic trim NAME all end` removes all records of a topic"),
    Tip("", &["retention", "alter"], "`flowstone topic alter NAME -c KEY=VALUE` changes a topic's configuration"),
    Tip("", &["set", "settings"], "`flowstone cluster config list` shows the settings of the cluster"),
    Tip(
        "",
        &["drain", "decommission", "maintenance", "node", "nodes"],
        "`flowstone broker-admin` lists, drains and removes brokers",
    ),
    Tip(
        "",
        &["job", "jobs", "work", "worker", "dlq", "retry"],
        "`flowstone queue` manages job queues, runs workers and retries dead letters",
    ),
    Tip(
        "",
        &["grant", "allow", "permissions"],
        "`flowstone acl allow` gives a permission, `flowstone role grant` a role",
    ),
    Tip(
        "",
        &["team", "teams", "tenant", "tenants", "namespace", "namespaces"],
        "`flowstone space` gives each team a prefix with limits, and `flowstone docs teams` has the steps",
    ),
    Tip("", &["passwd", "password"], "`flowstone user passwd NAME` sets a password"),
    Tip("", &["tls", "ssl"], "`flowstone cert` creates certificates, and `flowstone docs security` has the steps"),
    Tip("", &["metrics", "logs", "monitor", "top"], "`flowstone docs monitoring` says where metrics and logs are"),
    Tip("", &["repair", "recover", "fix"], "`flowstone cluster health` says what is wrong, and how to repair it"),
    Tip("", &["import"], "`flowstone apply` creates what a file lists, `flowstone produce TOPIC` writes records"),
    Tip("", &["benchmark", "perf"], "`flowstone bench` measures a cluster"),
    Tip(
        "",
        &["search", "find", "grep"],
        "`flowstone consume TOPIC --filter EXPRESSION` searches records, `flowstone docs --search WORDS` the manual",
    ),
    Tip(
        "",
        &["connect", "connector", "connectors", "debezium", "cdc", "postgres", "sink", "webhook", "pipeline"],
        "`flowstone pipe run FILE` copies from and to PostgreSQL, and `flowstone docs pipes` has the steps",
    ),
    Tip(
        "pipe",
        &["create", "add", "start", "resume"],
        "`flowstone pipe run FILE` creates the pipe, or goes on with it",
    ),
    Tip("pipe", &["stop", "pause"], "end `flowstone pipe run FILE` with Ctrl-C or SIGTERM"),
    Tip("pipe", &["status", "describe", "show", "lag"], "`flowstone pipe list -o wide`"),
    Tip("pipe", &["delete", "rm", "remove", "drop"], "`flowstone pipe reset FILE --remove`"),
    Tip("pipe", &["validate", "test", "--dry-run"], "`flowstone pipe check FILE` tries a pipe, and changes nothing"),
    Tip(
        "",
        &["query", "select", "SELECT", "count", "ksql", "ksqldb", "flink"],
        "`flowstone sql TEXT` answers a query over topics; put the whole text in quotes",
    ),
    Tip("sql", &["-c", "-e", "--query", "--execute"], "write the query in quotes, without a flag"),
    Tip("", &["tutorial", "guide", "quickstart", "init"], "`flowstone docs quickstart` shows the first steps"),
    Tip(
        "broker",
        &["list", "ls", "status", "describe", "drain", "decommission", "remove", "replace", "maintain"],
        "`flowstone broker-admin list` shows the brokers, and `flowstone broker-admin` has the commands that change them",
    ),
    Tip("broker", &["start", "run"], "`flowstone broker --config FILE` runs a broker"),
    Tip("broker", &["add"], "a new broker joins when it starts; see `flowstone docs cluster#add-a-broker`"),
    Tip(
        "config",
        &["set", "unset", "alter", "edit"],
        "`flowstone cluster config set KEY=VALUE` changes the cluster, `flowstone topic alter NAME -c KEY=VALUE` a topic",
    ),
    Tip(
        "config",
        &["get", "list", "ls", "show", "describe"],
        "`flowstone cluster config list` shows the cluster's settings, `flowstone config explain` a broker's file",
    ),
    Tip("topic", &["erase"], "`flowstone key erase TOPIC KEY` erases the records of a key"),
    Tip("topic", &["move"], "`flowstone partition move` moves a partition"),
    Tip("cluster", &["rebalance", "balance"], "`flowstone partition rebalance`"),
    Tip("cluster", &["backup"], "`flowstone backup create`"),
    Tip("mirror", &["create", "add", "start"], "`flowstone mirror run FILE` creates the mirror and copies"),
    Tip("mirror", &["failover"], "`flowstone mirror promote` lets a standby take over"),
    Tip("mirror", &["compare", "verify"], "`flowstone cluster compare A B` checks whether two clusters are equal"),
    Tip("", &["-C"], "`flowstone consume TOPIC` reads records"),
    Tip("", &["-P"], "`flowstone produce TOPIC` writes records"),
    Tip("", &["-b", "-s", "-X"], "--server HOST:PORT names the brokers"),
    Tip("", &["--zookeeper"], "--server HOST:PORT names the brokers; there is no ZooKeeper"),
    Tip(
        "",
        &["--password", "--pass", "--sasl-password"],
        "there is no such flag, because every user of this machine can see a command line; use --password-file FILE or \
         FLOWSTONE_PASSWORD, or type the password when the command asks",
    ),
    Tip("", &["--token"], "--token-file FILE, because every user of this machine can see a command line"),
    Tip("", &["--username", "-u"], "--user NAME"),
    Tip("", &["--cacert", "--ca-file", "--ca-cert", "--tls-ca"], "--ca FILE"),
    Tip("", &["--command-config"], "--ca, --user and --password-file set TLS and the login; a profile stores them"),
    Tip(
        "user",
        &["--password", "--new-password", "-p"],
        "there is no such flag, because every user of this machine can see a command line; use --new-password-file FILE \
         or --prompt, or have a password generated",
    ),
    Tip("user", &["alter", "update", "password"], "`flowstone user passwd NAME`; `flowstone role grant` gives roles"),
    Tip("role", &["create", "add"], "`flowstone role grant ROLE NAME`; a role need not be created first"),
    Tip(
        "acl",
        &["create", "add", "grant", "--add", "--allow-principal", "--operation", "--producer", "--consumer"],
        "write principal and operations without flags, as in `flowstone acl allow billing produce --topic orders`",
    ),
    Tip("acl", &["--resource-pattern-type", "--prefix"], "a `*` at the end makes a prefix, as in --topic 'orders-*'"),
    Tip(
        "backup",
        &["restore"],
        "`flowstone topic restore NAME` restores a topic, `flowstone cluster restore` a whole cluster",
    ),
    Tip(
        "backup",
        &["enable", "status"],
        "`flowstone archive enable` starts backups, `flowstone archive status` checks them",
    ),
    Tip(
        "backup",
        &["delete", "rm"],
        "backups expire by themselves; see `backup.retention` in `flowstone cluster config list`",
    ),
    Tip("archive", &["disable"], "`flowstone topic alter NAME -c remote.storage.enable=false` stops archiving a topic"),
    Tip("topic", &["--list"], "`flowstone topic list`"),
    Tip("topic", &["--create"], "`flowstone topic create NAME`"),
    Tip("topic", &["--describe"], "`flowstone topic describe NAME`"),
    Tip("topic", &["--delete"], "`flowstone topic delete NAME`"),
    Tip("topic", &["--alter"], "`flowstone topic alter NAME`"),
    Tip("topic", &["--topic", "-t"], "write the topic's name without a flag, as in `flowstone topic describe orders`"),
    Tip(
        "topic",
        &["alter-config", "set-config", "config", "configs"],
        "`flowstone topic alter NAME -c KEY=VALUE` changes its configuration, `--unset KEY` restores the default",
    ),
    Tip("topic", &["add-partitions"], "`flowstone topic alter NAME -p TOTAL` gives it more partitions"),
    Tip("topic", &["truncate", "empty", "clear"], "`flowstone topic trim NAME all end` removes all records"),
    Tip("topic", &["undo", "undrop", "recover"], "`flowstone topic undelete NAME` brings a deleted topic back"),
    Tip("topic", &["produce"], "`flowstone produce TOPIC`"),
    Tip("topic", &["consume", "tail"], "`flowstone consume TOPIC`"),
    Tip("topic", &["offsets", "lag"], "`flowstone topic describe NAME` shows where its partitions begin and end"),
    Tip("group", &["--list"], "`flowstone group list`"),
    Tip("group", &["--describe"], "`flowstone group describe GROUP`"),
    Tip("group", &["--group", "-g"], "write the group's name without a flag, as in `flowstone group describe billing`"),
    Tip(
        "group",
        &["reset", "reset-offsets", "reset-offset", "--reset-offsets", "offset-reset", "rewind"],
        "`flowstone group seek GROUP --to start` sets the group's position; --to takes an offset, a time or `end` too",
    ),
    Tip(
        "group",
        &["offsets", "offset", "commits", "members", "--members", "--offsets"],
        "`flowstone group describe GROUP` shows members and committed offsets, `flowstone group lag GROUP` how far behind it is",
    ),
    Tip("group", &["offset-delete", "delete-offsets"], "`flowstone group delete GROUP` deletes its committed offsets"),
    Tip("group seek", &["--to-earliest", "--earliest"], "--to start"),
    Tip("group seek", &["--to-latest", "--latest"], "--to end"),
    Tip("group seek", &["--to-offset"], "--to OFFSET"),
    Tip(
        "group seek",
        &["--to-datetime", "--to-timestamp", "--by-duration"],
        "--to @TIME, as in `--to @2026-01-31T12:00:00Z` or `--to @-1h`",
    ),
    Tip("group seek", &["--to-group", "--from-group"], "--to group:NAME"),
    Tip("group seek", &["--execute"], "no flag is needed: the change is applied unless --dry-run is given"),
    Tip("group seek", &["--all-topics"], "without --topic it seeks in all topics that the group has committed"),
    Tip(
        "queue",
        &["--group", "--queue"],
        "write the queue's name without a flag, as in `flowstone queue describe mail`",
    ),
    Tip(
        "queue",
        &["send", "put", "push", "publish", "produce"],
        "`flowstone produce TOPIC` writes to the queue's topic",
    ),
    Tip(
        "queue",
        &["consume", "receive", "pop", "worker", "run"],
        "`flowstone queue take QUEUE` prints records, `flowstone queue work QUEUE -- COMMAND` runs a command for each",
    ),
    Tip(
        "queue",
        &["reset", "reset-offsets", "--reset-offsets"],
        "`flowstone queue seek QUEUE --to end` skips all unfinished records; --to start delivers all again",
    ),
    Tip("queue", &["lag", "status", "peek"], "`flowstone queue describe QUEUE --open`"),
    Tip(
        "consume",
        &["--from-beginning", "-b", "--earliest"],
        "reading begins with the oldest record; --from end waits for new ones",
    ),
    Tip("consume", &["--latest", "--new"], "--from end"),
    Tip("consume", &["--max-messages", "--num", "-c"], "-n COUNT stops after COUNT records"),
    Tip("consume", &["--topic", "-t"], "write the topic's name without a flag, as in `flowstone consume orders`"),
    Tip("consume", &["--offset"], "--from OFFSET"),
    Tip("consume", &["--consumer-group", "-G"], "-g GROUP reads as a member of a group"),
    Tip("consume", &["--property", "--formatter"], "-f TEMPLATE says what to print of a record, as in -f '%k=%v\\n'"),
    Tip("produce", &["--topic", "-t"], "write the topic's name without a flag, as in `flowstone produce orders`"),
    Tip("produce", &["--property", "-K"], "-k DELIM splits each line into key and value, as in `-k :`"),
    Tip(
        "produce",
        &["--producer-property", "--producer.config", "--request-required-acks"],
        "`flowstone produce --help` lists the settings, such as --acks and --compression",
    ),
    Tip("", &["cruise-control", "balancer"], "`flowstone autopilot` shows what the cluster moves by itself, and why"),
    Tip(
        "autopilot",
        &["on", "advise", "off", "enable", "disable", "start", "stop", "mode"],
        "`flowstone cluster config set autopilot.mode=on`, or `advise` or `off`; `flowstone autopilot pause` keeps the mode",
    ),
    Tip("cluster", &["maintenance"], "`flowstone broker-admin maintain ID --for 2h`"),
    Tip("partition", &["pin", "unpin"], "`flowstone partition move` pins a partition, and its --unpin frees it"),
    Tip("cluster", &["metadata"], "`flowstone cluster info`"),
    Tip("cluster", &["brokers"], "`flowstone broker-admin list`"),
    Tip(
        "txn",
        &["describe-producers", "find-hanging"],
        "`flowstone txn list --hanging 15m` lists transactions that are open for longer",
    ),
    Tip(
        "profile",
        &["set", "edit", "update", "set-globals"],
        "`flowstone profile create NAME --replace` changes a profile",
    ),
    Tip("profile", &["clear"], "`flowstone profile delete NAME` deletes a profile"),
    Tip("profile", &["switch", "select", "use-context"], "`flowstone profile use NAME`"),
    Tip(
        "partition",
        &["reassign", "reassign-partitions"],
        "`flowstone partition move TOPIC PARTITION --to BROKER,...`",
    ),
    Tip(
        "partition",
        &["elect", "elect-leader", "elect-leaders"],
        "`flowstone partition transfer-leader TOPIC PARTITION`",
    ),
];

/// Recursively adds familiar aliases, such as `ls` for `list`, to the subcommands.
pub(crate) fn with_usual_names(command: Command) -> Command {
    let taken: Vec<String> = command.get_subcommands().flat_map(names).collect();
    let has_commands = command.get_name() != "flowstone";
    command.mut_subcommands(|subcommand| {
        let usual = USUAL_NAMES.iter().find(|(name, _)| has_commands && *name == subcommand.get_name());
        let free = usual.iter().flat_map(|(_, usual)| *usual).filter(|usual| !taken.contains(&(**usual).to_owned()));
        with_usual_names(subcommand.aliases(free.copied()))
    })
}

fn names(command: &Command) -> Vec<String> {
    command.get_name_and_visible_aliases().into_iter().chain(command.get_all_aliases()).map(str::to_owned).collect()
}

/// If the usage error is a common mistake, adds a tip that shows the right command.
pub(crate) fn with_tip(mut error: clap::Error, model: &Command, arguments: &[OsString]) -> clap::Error {
    let kind = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        _ => return error,
    };
    let Some(ContextValue::String(typed)) = error.get(kind) else { return error };
    let Some(tip) = tip(&path(model, arguments), typed) else { return error };
    // Remove clap's own suggestion, which only compares letters.
    for guess in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Suggested] {
        error.remove(guess);
    }
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![StyledStr::from(tip)]));
    error
}

/// Returns the valid subcommand names at the start of the typed arguments, such as `group seek`.
fn path(model: &Command, arguments: &[OsString]) -> String {
    let mut at = model;
    let mut path = Vec::new();
    for word in arguments.iter().skip(1).filter_map(|word| word.to_str()).filter(|word| *word != "help") {
        if let Some(subcommand) = at.find_subcommand(word) {
            at = subcommand;
            path.push(at.get_name());
        }
    }
    path.join(" ")
}

/// Returns the hint to print when a user passes the unknown word `typed` to the subcommand `path`, such as `group
/// seek`. If the word is a flag, the hints of the parent commands are searched too.
fn tip(path: &str, typed: &str) -> Option<&'static str> {
    // `--flag=value` and `--flag value` are the same mistake.
    let typed = typed.split('=').next().unwrap_or(typed);
    let of = |path: &str| TIPS.iter().find(|tip| tip.0 == path && tip.1.contains(&typed)).map(|tip| tip.2);
    let parent = path.rsplit_once(' ').map_or("", |(parent, _)| parent);
    let is_flag = typed.starts_with('-');
    of(path).or_else(|| if is_flag { of(parent).or_else(|| of("")) } else { None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::{model, parse};

    fn said(line: &str) -> String {
        let arguments: Vec<OsString> = line.split(' ').map(Into::into).collect();
        parse(&arguments).expect_err(line).to_string()
    }

    #[test]
    fn usual_mistake_gets_tip_with_right_command() {
        for (line, tip) in [
            ("flowstone group reset billing", "flowstone group seek GROUP --to start"),
            ("flowstone consumer-groups --describe billing", "flowstone group describe GROUP"),
            ("flowstone topics --list", "flowstone topic list"),
            ("flowstone topic create --topic orders", "without a flag"),
            ("flowstone consume orders --from-beginning", "oldest record"),
            ("flowstone consume -t orders", "without a flag"),
            ("flowstone group seek g --to-earliest", "--to start"),
            ("flowstone metadata", "flowstone cluster info"),
            ("flowstone topic list --password=x", "can see a command line; use --password-file"),
            ("flowstone user create ann --password x", "--new-password-file"),
            ("flowstone erase", "flowstone key erase"),
            ("flowstone help erase", "flowstone key erase"),
            ("flowstone compare a b", "flowstone cluster compare"),
            ("flowstone upgrade", "flowstone cluster upgrade"),
            ("flowstone move", "flowstone partition move"),
            ("flowstone standby", "flowstone mirror run"),
            ("flowstone console", "flowstone docs console"),
            ("flowstone broker list", "flowstone broker-admin list"),
            ("flowstone config set a=b", "flowstone cluster config set"),
            ("flowstone -L", "flowstone cluster info"),
            ("flowstone topic list -b localhost:9092", "--server HOST:PORT"),
        ] {
            let said = said(line);
            assert!(said.contains("tip: ") && said.contains(tip), "{line}: {said}");
        }
        // For a typing error, clap's own suggestion stays.
        assert!(said("flowstone topic lsit").contains("list"));
    }

    #[test]
    fn aliases_run_same_commands() {
        let command = |line: &str| {
            let arguments: Vec<OsString> = line.split(' ').map(Into::into).collect();
            format!("{:?}", parse(&arguments).unwrap_or_else(|error| panic!("{line}: {error}")).command)
        };
        for (usual, own) in [
            ("topic ls", "topic list"),
            ("topics list", "topic list"),
            ("topic info t", "topic describe t"),
            ("topic rm t", "topic delete t"),
            ("consumer-groups ls", "group list"),
            ("group show g", "group describe g"),
            ("cluster status", "cluster health"),
        ] {
            assert_eq!(command(&format!("flowstone {usual}")), command(&format!("flowstone {own}")), "{usual}");
        }
    }

    #[test]
    fn every_tip_names_real_commands_and_flags() {
        let mut model = model();
        // This adds `--help`, and passes the common flags down.
        model.build();
        let quoted = TIPS.iter().flat_map(|tip| tip.2.split('`').skip(1).step_by(2));
        let lines: Vec<&str> = quoted.filter_map(|code| code.strip_prefix("flowstone ")).collect();
        assert!(lines.len() > 100, "only {} commands were found", lines.len());
        for line in lines {
            let mut at = &model;
            for word in line.split(' ').take_while(|word| *word != "--") {
                if let Some(flag) = word.strip_prefix("--") {
                    assert!(at.get_arguments().any(|known| known.get_long() == Some(flag)), "{line}: no flag {word}");
                } else if at.has_subcommands() {
                    at = at.find_subcommand(word).unwrap_or_else(|| panic!("{line}: no command {word}"));
                }
            }
        }
    }

    #[test]
    fn no_word_has_two_tips() {
        for Tip(path, words, text) in TIPS {
            for word in *words {
                assert_eq!(tip(path, word), Some(*text), "{path} {word}");
            }
        }
    }

    #[test]
    fn every_tip_belongs_to_invalid_input() {
        for Tip(path, typed, tip) in TIPS {
            let mut at = &model();
            for word in path.split(' ').filter(|word| !word.is_empty()) {
                at = at.find_subcommand(word).unwrap_or_else(|| panic!("{path} is no command"));
            }
            for typed in *typed {
                assert!(at.find_subcommand(typed).is_none(), "{path} {typed} is a command: {tip}");
                let flag = typed.trim_start_matches('-');
                let is_known = at.get_arguments().any(|known| {
                    typed.starts_with("--") && known.get_long() == Some(flag)
                        || !typed.starts_with("--")
                            && typed.starts_with('-')
                            && known.get_short() == flag.chars().next()
                });
                assert!(!is_known, "{path} {typed} is a flag: {tip}");
            }
        }
    }
}
