//! Tests what the owner of a space can do with only its own login.

use crate::daemon::{Daemon, Setup};
use crate::running::{Ended, Running, flowstone, program};
use flowstone_test_support::blocking::until;
use std::collections::BTreeSet;
use tempfile::TempDir;

/// What the other team has. No output for the owner may contain it.
const SECRET: &str = "pay.secret";

/// A broker with the teams `ads` and `pay`. Commands run in its folder, where `USER.password` has a user's password.
struct Teams {
    broker: Daemon,
    folder: TempDir,
}

impl Teams {
    fn start() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let archive = folder.path().join("archive");
        std::fs::create_dir(&archive).expect("a folder");
        let broker = Setup::new(&folder.path().join("data")).set(&format!("archive.url={}", archive.display())).start();
        let teams = Self { broker, folder };
        for team in ["ads", "pay"] {
            teams.keep(team, teams.admin(&format!("user create {team} --role team-{team}")));
            teams
                .admin(&format!("space create {team} --prefix {team}. --prefix old-{team}- --owner Role:team-{team}"))
                .ok();
        }
        teams.admin("user create ops --role admin").ok();
        teams.admin("cluster config set security.access=enforce").ok();
        teams.admin(&format!("topic create {SECRET}")).ok();
        teams
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.folder.path().join(file);
        std::fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        std::fs::write(path, text).expect("written");
    }

    /// Stores the password that a command has printed.
    fn keep(&self, name: &str, printed: Ended) {
        self.write(&format!("{name}.password"), &printed.text());
    }

    fn run(&self, server: &str, line: &str, login: &[&str]) -> Ended {
        let (line, rest) = line.split_once(" -- ").map_or((line, None), |(line, rest)| (line, Some(rest)));
        let mut command = program();
        command.args(line.split(' ')).args(login).args(rest.into_iter().flat_map(|rest| ["--", rest]));
        command
            .current_dir(self.folder.path())
            .env("FLOWSTONE_SERVER", server)
            .env("XDG_CONFIG_HOME", self.folder.path());
        Running::spawn(command).with_input(b"")
    }

    fn admin(&self, line: &str) -> Ended {
        self.run("unix:data/admin.sock", line, &[])
    }

    fn with_password(&self, user: &str, password: &str, line: &str) -> Ended {
        self.run(&self.broker.server, line, &["--user", user, "--password-file", &format!("{password}.password")])
    }

    fn user(&self, user: &str, line: &str) -> Ended {
        self.with_password(user, user, line)
    }
}

/// Returns the commands below `path` that have no subcommands, as the program's help lists them.
fn commands(path: &[&str]) -> Vec<String> {
    let help = flowstone(&[path, &["-h"]].concat()).text();
    let mut is_list = false;
    let mut found = Vec::new();
    for line in help.lines() {
        if !line.starts_with(' ') {
            // The program's own help lists its commands under several headings.
            let is_heading = line.ends_with(':') && !["ptions", "Example"].iter().any(|word| line.contains(word));
            is_list = line == "Commands:" || (path.is_empty() && is_heading);
        } else if let Some(name) = line.strip_prefix("  ").and_then(|line| line.split(' ').next())
            && is_list
            && !["", "help", "flowstone"].contains(&name)
        {
            found.extend(commands(&[path, &[name]].concat()));
        }
    }
    if found.is_empty() { vec![path.join(" ")] } else { found }
}

#[test]
fn every_command_works_for_an_owner_or_is_plainly_for_administrators() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/cli/tests/process/admin/owners.txt");
    let script = std::fs::read_to_string(script).expect("the list of commands");
    let lines = script.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let steps = Vec::from_iter(
        lines.map(|line| line.split_once(' ').map(|(kind, it)| (kind, it.trim())).expect("two columns")),
    );
    let (all, mut faults) = (BTreeSet::from_iter(commands(&[])), Vec::new());
    assert!(all.contains("cluster config set") && all.contains("whoami"), "{all:?}");
    for command in all {
        let runs_it = |line: &str| format!("{line} ").starts_with(&format!("{command} "));
        if !steps.iter().any(|(kind, line)| *kind != "given" && runs_it(line)) {
            faults.push(format!("`{command}` is missing in owners.txt"));
        }
    }

    let teams = Teams::start();
    teams.write("records", "a:1\nb:2\nc:3\nd:4\ne:5\n");
    teams.write("schemas/ads.typed-value.avsc", r#"{"type":"string"}"#);
    teams.write("ads.toml", "[topics.\"ads.filed\"]\npartitions = 1\n");
    let query = "CREATE TABLE \"ads.filed\" (id BIGINT); SELECT id FROM \"ads.filed\"";
    teams.write("ads.sql", query);
    teams.write("pipe.toml", &format!("name = 'ads.ids'\nsql = '{query}'\n[to]\ntopic = 'ads.found'\n"));
    for (kind, line) in steps {
        let ended = match kind {
            "local" | "elsewhere" => continue,
            "given" => teams.admin(line),
            _ => teams.user("ads", line),
        };
        let said = format!("{}{}", String::from_utf8_lossy(&ended.stdout), ended.stderr);
        let is_right = match kind {
            "given" | "works" => ended.status.code() == Some(0),
            "nothing" => matches!(ended.status.code(), Some(1 | 3)) && !said.contains("may not"),
            "admin" => ended.status.code() == Some(5) && said.contains("administrator"),
            _ => panic!("unknown kind `{kind}`"),
        };
        if !is_right || (kind != "given" && (said.contains(SECRET) || said.contains(" --cluster"))) {
            faults.push(format!("{kind} {line}: exit code {:?}\n{said}", ended.status.code()));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn owner_replaces_the_password_of_its_program_and_sees_what_hinders_it() {
    let teams = Teams::start();
    teams.write("records", "one\n");
    teams.user("ads", "topic create old-ads-clicks -p 1").ok();
    teams.user("ads", "acl allow ads.ap produce --topic old-ads-clicks").fails(0, &["user ads.ap does not exist"]);
    teams.keep("ads.app", teams.user("ads", "user create ads.app"));
    teams.user("ads.app", "produce old-ads-clicks records").fails(5, &["may not"]);
    let described = teams.user("ads", "space describe ads").text();
    assert!(described.contains("topic `old-ads-clicks`") && described.contains("no ACL allows it"), "{described}");
    assert!(!teams.user("pay", "space describe pay").text().contains("ads.app"));
    teams.user("ads", "acl allow ads.app produce --topic old-ads-clicks").ok();

    teams.keep("new", teams.user("ads", "user passwd ads.app --keep-old"));
    for password in ["ads.app", "new"] {
        teams.with_password("ads.app", password, "produce old-ads-clicks records").ok();
    }
    teams.user("ads", "user passwd ads.app --drop-old").ok();
    teams.user("ads.app", "whoami").fails(5, &["password"]);
    assert!(teams.user("ads", "space describe ads").text().contains("wrong password"));

    teams.admin("space alter ads --in 1kB").ok();
    teams.write("large", &format!("{}\n", "x".repeat(25_000)));
    until("a write that names the rate as its cause", || {
        let said = teams
            .with_password("ads.app", "new", "produce old-ads-clicks large --compression none --timeout 3s")
            .stderr;
        if said.contains("last: space `ads` limits writing") { Ok(()) } else { Err(said) }
    });
    assert!(teams.user("ads", "space describe ads").text().contains("space `ads` limits writing"));

    teams.admin("space delete ads").fails(0, &["1 user(s) of the owner end"]);
    teams.with_password("ads.app", "new", "whoami").fails(5, &["password"]);
    teams.admin("space create new --prefix old- --owner Role:team-pay").fails(1, &["overlaps"]);
    teams.admin("space create new --prefix old-ads- --owner Role:team-pay").fails(1, &["last owner is Role:team-ads"]);
}

#[test]
fn owner_restores_no_backup_from_before_its_time() {
    let teams = Teams::start();
    for line in ["archive enable", "backup create", "space alter pay --owner Role:team-ads"] {
        teams.admin(line).ok();
    }
    teams.user("ads", &format!("topic restore {SECRET} --as pay.copy")).fails(5, &["did not own"]);
    let listed = || teams.user("ads", &format!("backup list --topic {SECRET} -o json")).json();
    assert_eq!(listed(), serde_json::json!([]));
    teams.admin("backup create").ok();
    assert_ne!(listed(), serde_json::json!([]));
    teams.user("ads", &format!("topic restore {SECRET} --as pay.copy")).ok();
}

#[test]
fn new_owner_sees_no_usage_from_before_its_time() {
    let teams = Teams::start();
    teams.write("records", "one\n");
    teams.user("pay", &format!("produce {SECRET} records")).ok();
    let usage = |user| teams.user(user, "space usage -o json").text();
    teams.admin("space alter pay --in 10MB").ok();
    assert!(usage("pay").contains("User:pay"));

    teams.admin("space alter pay --owner Role:team-ads").ok();
    teams.user("ads", &format!("produce {SECRET} records")).ok();
    let seen = usage("ads");
    assert!(seen.contains("User:ads") && !seen.contains("User:pay"), "{seen}");
    assert!(teams.admin("space usage -o json").text().contains("User:pay"));
}

#[test]
fn owners_erasure_fails_for_a_foreign_dead_letter_topic_without_naming_it() {
    let teams = Teams::start();
    teams.user("ads", "topic create ads.t -p 1").ok();
    teams.admin(&format!("queue create pay.queue --topic ads.t --dead-letters {SECRET}")).ok();
    let ended = teams.user("ads", "key erase ads.t a --yes");
    let said = format!("{}{}", String::from_utf8_lossy(&ended.stdout), ended.stderr);
    assert!(said.contains("a dead-letter topic that this user may not describe") && !said.contains(SECRET), "{said}");
    assert!(!ended.status.success(), "{said}");
}

#[test]
fn new_owner_reaches_no_deleted_topic_by_a_group_or_by_the_name_of_its_deleter() {
    let teams = Teams::start();
    let create_user = |owner| {
        teams.keep("pay.ci", teams.user(owner, "user create pay.ci"));
        teams.user(owner, "acl allow pay.ci all --topic pay.*").ok();
    };
    teams.write("records", "one\n");
    teams.user("pay", &format!("produce {SECRET} records")).ok();
    teams.user("pay", &format!("consume {SECRET} -e -g pay.reader")).ok();
    create_user("pay");
    teams.user("pay.ci", &format!("topic delete {SECRET} --yes")).ok();
    assert!(teams.user("pay", "group describe pay.reader").text().contains(SECRET));

    teams.admin("space alter pay --owner Role:team-ads").ok();
    assert!(!teams.user("ads", "group describe pay.reader").text().contains(SECRET));
    create_user("ads");
    assert!(!teams.user("pay.ci", "topic list --deleted").text().contains(SECRET));
    teams.user("pay.ci", &format!("topic undelete {SECRET} --as pay.taken")).fails(3, &["no deleted topic"]);
}

#[test]
fn owners_restore_names_nothing_of_the_teams_that_read_its_topic() {
    let teams = Teams::start();
    teams.admin("archive enable").ok();
    teams.write("records", "one\n");
    for line in [
        "topic create ads.t -p 1",
        "produce ads.t records",
        "consume ads.t -e -g ads.reader",
        "queue create ads.queue --topic ads.t",
        "acl allow pay consume --topic ads.t",
    ] {
        teams.user("ads", line).ok();
    }
    teams.user("pay", &format!("consume ads.t -e -g {SECRET}-reader")).ok();
    teams.user("pay", &format!("queue create {SECRET}-queue --topic ads.t")).ok();
    teams.admin("backup create").ok();

    let restored = teams.user("ads", "topic restore ads.t --as ads.copy --with-groups");
    let said = format!("{}{}", String::from_utf8_lossy(&restored.stdout), restored.stderr);
    restored.ok();
    assert!(said.contains("ads.reader") && said.contains("ads.queue") && !said.contains(SECRET), "{said}");
    assert_eq!(teams.user("ads", "backup list --topic ads.t -o json").json()[0]["topics"], 1);
}

#[test]
fn owners_file_has_all_of_its_space_and_nothing_that_others_share() {
    let teams = Teams::start();
    teams.user("pay", &format!("acl allow ads consume --topic {SECRET}")).ok();
    teams.user("ads", "topic create ads.t -p 1").ok();
    teams.user("ads", "acl allow writer read --group tables.ads.t").ok();
    let exported = teams.user("ads", "export").text();
    assert!(exported.contains("[topics.\"ads.t\"]") && exported.contains("tables.ads.t"), "{exported}");
    assert!(!exported.contains(SECRET), "{exported}");

    teams.write("ads.toml", "[acls]\n");
    teams.user("ads", "apply -f ads.toml --prune acls --yes").ok();
    assert!(!teams.user("ads", "acl list").text().contains("tables.ads.t"));
}
