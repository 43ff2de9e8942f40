//! Tests spaces with two teams: the commands, the file of `apply`, a restore and a promotion.

use crate::daemon::{Daemon, Setup};
use crate::running::{Ended, Running, flowstone};
use flowstone_test_support::blocking::until;
use flowstone_test_support::free_address;
use rustix::process::Signal;
use serde_json::json;
use std::path::{Path, PathBuf};

/// One broker. The arguments of its commands are separated by spaces.
struct Cluster {
    broker: Daemon,
    /// The address at which every client is an administrator.
    socket: String,
    kafka: String,
    password_file: PathBuf,
}

impl Cluster {
    /// Starts a cluster. All clusters in `folder` have the same archive.
    fn start(folder: &Path, name: &str) -> Self {
        let (data, archive, kafka) = (folder.join(name), folder.join("archive"), free_address().to_string());
        let password_file = folder.join("password");
        std::fs::create_dir_all(&archive).expect("a folder");
        std::fs::write(&password_file, "a long enough password").expect("written");
        let setup = Setup::new(&data).set(&format!("archive.url={}", archive.display()));
        let broker = setup.set(&format!("listen.kafka={kafka}")).start();
        Self { broker, socket: format!("unix:{}/admin.sock", data.display()), kafka, password_file }
    }

    #[track_caller]
    fn admin(&self, line: &str) -> Ended {
        self.admin_feeds(line, "")
    }

    #[track_caller]
    fn admin_feeds(&self, line: &str, input: &str) -> Ended {
        let arguments = Vec::from_iter(line.split(' ').chain(["--server", self.socket.as_str()]));
        Running::start(&arguments).with_input(input.as_bytes())
    }

    #[track_caller]
    fn user(&self, user: &str, line: &str) -> Ended {
        self.user_feeds(user, line, "")
    }

    #[track_caller]
    fn user_feeds(&self, user: &str, line: &str, input: &str) -> Ended {
        let login = ["--user", user, "--password-file", self.password_file.to_str().expect("UTF-8")];
        self.broker.feed(&Vec::from_iter(line.split(' ').chain(login)), input.as_bytes())
    }

    /// Creates the users `ads` and `pay`, each with the role of its team, and enforces permissions.
    fn add_teams(&self) {
        for team in ["ads", "pay"] {
            let file = self.password_file.display();
            self.admin(&format!("user create {team} --role team-{team} --new-password-file {file}")).ok();
        }
        self.admin("cluster config set security.access=enforce").ok();
    }

    /// Creates the spaces. The team `pay` has all its partitions.
    fn add_spaces(&self) {
        self.admin("topic create pay.orders -p 2").ok();
        self.admin("space create ads --prefix ads. --owner Role:team-ads --disk 20kB").ok();
        self.admin("space create pay --prefix pay. --owner Role:team-pay --partitions 2 --require retention.ms<=30d")
            .ok();
    }

    /// Checks that each team is held to its own limits and names, and does not hinder the other.
    fn assert_teams_are_apart(&self, new_topic: &str) {
        self.user("pay", "topic create pay.more").fails(1, &["space `pay`", "2 partitions"]);
        self.user("pay", "topic alter pay.orders -c retention.ms=90d").fails(1, &["requires `retention.ms<="]);
        self.user("ads", &format!("topic create {new_topic}")).ok();

        until("the space to be full", || {
            let said = self.user_feeds("ads", "produce ads.clicks --timeout 3s", &many_lines()).stderr;
            if said.contains("space `ads` is full") { Ok(()) } else { Err(said) }
        });
        self.user_feeds("pay", "produce pay.orders", "paid\n").ok();

        self.user("pay", &format!("consume {new_topic} -e")).fails(5, &[]);
        self.user("ads", &format!("acl allow pay consume --topic {new_topic}")).ok();
        self.user("pay", &format!("consume {new_topic} -e")).ok();
        self.user("ads", "acl allow ads consume --topic pay.orders").fails(5, &[]);
        self.user("ads", "space alter ads --disk 1GB").fails(5, &[]);
        self.user("ads", "space describe pay").fails(3, &[]);
        self.user("ads", "export --only acls").fails(0, &["beyond the spaces that you own"]);
        let own = self.user("ads", "space list -o json").json();
        assert_eq!((own.as_array().map(Vec::len), &own[0]["reached"]), (Some(1), &json!(["disk_bytes"])), "{own}");
    }

    fn wait_for(&self, line: &str, wanted: impl Fn(&str) -> bool) {
        until(line, || {
            let text = String::from_utf8_lossy(&self.admin(line).stdout).into_owned();
            if wanted(&text) { Ok(()) } else { Err(text) }
        });
    }
}

/// Returns more than the space `ads` may keep, even if it is compressed.
fn many_lines() -> String {
    (0..10_000_u64).map(|number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_string() + "\n").collect()
}

#[test]
fn space_is_created_shown_changed_and_deleted() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let cluster = Cluster::start(folder.path(), "data");
    cluster.admin("topic create ads.old -p 3 -c retention.ms=-1").ok();
    let create =
        "space create ads --prefix ads. --partitions 4 --disk 2GB --in 50MB --groups 7 --require retention.ms<=1d";
    let planned = cluster.admin(&format!("{create} --dry-run"));
    assert!(planned.stderr.contains("break its rules 1 time"), "{}", planned.stderr);
    assert!(planned.text().contains("ads.old"));
    assert_eq!(cluster.admin("space list -o name").text(), "");
    cluster.admin(create).fails(0, &["was created, with 1 topic"]);
    cluster.admin(create).fails(1, &["exists already"]);
    cluster.admin("space create inner --prefix ads.eu.").fails(1, &["`ads`"]);
    cluster.admin("space create others --prefix= --disk 1000000TB").ok();

    let listed = cluster.admin("space list");
    assert!(listed.stderr.contains("the brokers' disks have"), "{}", listed.stderr);
    let listed = listed.text();
    assert!(["3/4", "/2GB", "50MB", "''"].iter().all(|cell| listed.contains(cell)), "{listed}");
    let described = cluster.admin("space describe ads -o json").json();
    assert_eq!(described["breaches"], json!([{"topic": "ads.old", "rule": "retention.ms<=86400000", "value": "-1"}]));

    let alter = "space alter ads --disk 3GB --unset in,rules --require replicas>=1";
    cluster.admin(&format!("{alter} --dry-run")).fails(0, &["disk = 2GB -> disk = 3GB", "without in = 50MB"]);
    let changed = cluster.admin(&format!("{alter} -o json")).json();
    let limits = json!({
        "partitions": 4, "disk_bytes": 3_000_000_000_u64, "bytes_in": null, "bytes_out": null, "groups": 7,
        "transactional_ids": null,
    });
    assert_eq!((&changed["limits"], &changed["rules"]), (&limits, &json!(["replicas>=1"])));
    assert_eq!(changed["before"]["limits"]["disk_bytes"], 2_000_000_000_u64);

    cluster.admin("space delete ads --dry-run").ok();
    cluster.admin("topic create ads.new -p 2").fails(1, &["3 of its 4 partitions"]);
    cluster.admin("space delete ads").fails(0, &["the cluster keeps its 1 topic"]);
    cluster.admin("space delete ads").fails(3, &["ads"]);
    cluster.admin("topic create ads.new -p 2").ok();
}

#[test]
fn mistake_in_the_flags_is_named_before_a_broker_is_asked() {
    let server = free_address().to_string();
    for (line, says) in [
        ("space create ads", "--prefix"),
        ("space create ads --prefix ads.*", "did you mean 'ads.'"),
        ("space create ads --prefix ads. --require replicas", "in quotes"),
        ("space create ads --prefix ads. --disk much", "write a size"),
        ("space alter ads", "nothing to change"),
        ("space alter ads --disk 1GB --unset disk", "contradicts"),
        ("space alter ads --unset disc", "disk"),
    ] {
        flowstone(&Vec::from_iter(line.split(' ').chain(["--server", server.as_str()]))).fails(2, &[says]);
    }
}

#[test]
fn exported_spaces_are_applied_to_another_cluster() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [first, second] = ["first", "second"].map(|name| Cluster::start(folder.path(), name));
    assert!(first.admin("export").text().ends_with("\n[spaces]\n"), "only an empty section can be pruned");
    // This topic is older than the rule that it breaks.
    first.admin("topic create ads.old -c retention.ms=-1").ok();
    first.add_spaces();
    first.admin("space alter ads --require retention.ms<=30d").ok();
    let exported = first.admin("export").text();
    assert!(
        exported.contains("[spaces.ads]\nprefix = \"ads.\"\nowner = \"Role:team-ads\"\ndisk = \"20kB\""),
        "{exported}"
    );

    assert!(second.admin_feeds("apply -f -", &exported).text().contains("+ space ads: prefix = ads."));
    assert_eq!(second.admin("export").text(), exported);
    let with_units = exported.replace("2592000000", "30d");
    second.admin_feeds("apply -f -", &with_units).fails(0, &["nothing to change"]);

    let more = "[topics.\"pay.more\"]\npartitions = 1\n[spaces.pay]\nprefix = \"pay.\"\n";
    second.admin_feeds("apply -f -", more).fails(2, &["2 partitions"]);
    let more = format!("{more}partitions = 3\n");
    assert!(second.admin_feeds("apply -f -", &more).text().contains("partitions = 2 -> partitions = 3"));
    assert_eq!(second.admin("space describe pay -o json").json()["owner"], "Role:team-pay");
    second.admin_feeds("apply -f - --prune spaces", &more).ok();
    let left = second.admin("space list -o json").json();
    assert_eq!((&left[0]["name"], &left[0]["owner"], &left[0]["rules"]), (&json!("pay"), &json!(null), &json!([])));
}

#[test]
fn owner_prunes_only_in_its_space_and_changes_nothing_without_all_permissions() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let cluster = Cluster::start(folder.path(), "data");
    cluster.add_teams();
    cluster.add_spaces();
    cluster.user("pay", "acl allow ads consume delete --topic pay.orders").ok();
    cluster.user("ads", "topic create ads.old ads.kept").ok();
    cluster.admin("acl deny ads delete --topic ads.kept").ok();
    let topics = || cluster.admin("topic list -o name").text();

    let foreign_acl = "[topics.'ads.new']\n[acls]\nads = { allow = 'write', topic = 'pay.orders' }";
    cluster.user_feeds("ads", "apply -f -", foreign_acl).fails(5, &["nothing was changed", "outside the spaces"]);
    for flag in ["--dry-run", "--yes"] {
        let line = format!("apply -f - --prune topics {flag}");
        cluster.user_feeds("ads", &line, "[topics.'ads.new']").fails(5, &["nothing was changed", "ads.kept"]);
    }
    assert_eq!(topics(), "ads.kept\nads.old\npay.orders\n");

    cluster.user_feeds("ads", "apply -f - --prune topics --yes", "[topics.'ads.kept']").ok();
    assert_eq!(topics(), "ads.kept\npay.orders\n");
}

#[test]
fn teams_stay_apart_after_a_restore() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [old, new] = ["old", "new"].map(|name| Cluster::start(folder.path(), name));
    old.admin("archive enable").ok();
    old.add_teams();
    old.add_spaces();
    old.user("ads", "topic create ads.clicks").ok();
    old.assert_teams_are_apart("ads.before");
    old.admin("backup create").ok();

    let restore = "topic restore pay.orders --as pay.earlier";
    old.admin(restore).fails(1, &["space `pay`", "--beyond-limits"]);
    old.admin(&format!("{restore} --beyond-limits")).ok();

    let id = old.admin("archive status -o name").text();
    new.admin(&format!("cluster restore {} --yes", id.trim())).ok();
    new.assert_teams_are_apart("ads.after");
}

#[test]
fn standby_follows_the_spaces_and_keeps_teams_apart_from_its_promotion_on() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [source, standby] = ["source", "standby"].map(|name| Cluster::start(folder.path(), name));
    standby.add_teams();
    source.admin("topic create ads.clicks").ok();
    source.admin_feeds("produce ads.clicks", &many_lines()).ok();
    source.add_spaces();
    source.admin("space create gone --prefix gone.").ok();
    let file = folder.path().join("m.toml");
    let sides = format!("from.kafka = '{}'\nto.server = '{}'", source.kafka, standby.socket);
    std::fs::write(&file, format!("name = 'm'\ntopics = '.*'\naccess = ['spaces']\n{sides}")).expect("written");
    let file = file.to_str().expect("UTF-8");

    let copier = Running::start(&["mirror", "run", file]);
    standby.wait_for("space list -o name", |names| names == "ads\ngone\npay\n");
    source.admin("space delete gone").ok();
    standby.wait_for("space list -o name", |names| names == "ads\npay\n");
    standby.wait_for("consume ads.clicks -e", |records| records.lines().count() == 10_000);
    copier.signal(Signal::TERM).expect("it runs");
    copier.end().ok();

    flowstone(&["mirror", "promote", file, "--dry-run"])
        .fails(0, &["space ads would be full (disk ", "space pay would be full (partitions 2/2)"]);
    // The promotion copies once more.
    source.admin("space alter ads --groups 9").ok();
    flowstone(&["mirror", "promote", file]).ok();
    assert_eq!(standby.admin("space describe ads -o json").json()["limits"]["groups"], 9);
    standby.assert_teams_are_apart("ads.after");
}

#[test]
fn erasure_fails_if_a_permission_may_hide_records_of_the_key() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let cluster = Cluster::start(folder.path(), "only");
    cluster.add_teams();
    cluster.add_spaces();
    cluster.admin("topic create ads.clicks ads.secret").ok();
    cluster.admin_feeds("produce ads.clicks -k :", "ann:1\n").ok();
    let erase = |topics: &str| cluster.user("ads", &format!("key erase {topics} ann --dry-run"));

    erase(r"ads\..*").ok();
    erase(".*").fails(5, &["may also match topics that this user may not describe"]);
    cluster.admin("acl deny ads describe --topic ads.secret").ok();
    erase(r"ads\..*").fails(5, &["may also match topics that this user may not describe"]);

    erase("ads.clicks").ok();
    cluster.admin("acl deny ads read --topic ads.clicks").ok();
    erase("ads.clicks").fails(5, &["only the usual encodings"]);
}
