//! Where a table goes on when its topic has another history now.

use super::Site;
use crate::daemon::Setup;
use crate::running::{flowstone, program};
use flowstone_test_support::blocking::until;
use flowstone_test_support::{Process, free_address};

/// Returns a site whose broker is a promoted standby. Its topic has the first 3 of the table's 5 records, and 4 new ones.
fn after_failover() -> Site {
    let mut site = Site::new("-p 1");
    let kafka = free_address();
    site.setup = site.setup.set(&format!("listen.kafka={kafka}"));
    site.restart();
    let standby = Setup::new(&site.path("standby")).set("group.initial_delay=0s").start();
    let file = format!(
        "name = 'standby'\ntopics = ['t']\nfrom = {{ kafka = '{kafka}' }}\nto = {{ server = '{}' }}\n",
        standby.server
    );
    let path = site.path("standby.toml");
    std::fs::write(&path, file).expect("written");
    site.produce(3);

    let primary = std::mem::replace(&mut site.broker, standby);
    let copier = Process::logged(program().args(["mirror", "run"]).arg(&path)).expect("it starts");
    until("the copy", || String::from_utf8_lossy(&site.run("consume t -e").stdout).lines().count() == 3);
    drop(copier);

    let standby = std::mem::replace(&mut site.broker, primary);
    site.produce(2);
    assert_eq!(site.copy(), 5);

    site.broker = standby;
    flowstone(&["mirror", "promote", path.to_str().expect("text"), "--force", "--yes"]).ok();
    site.produce(4);
    site
}

#[test]
fn table_goes_on_where_a_promoted_standby_parts_from_its_source() {
    let site = after_failover();
    site.run("table run t --once").fails(1, &["was promoted", "--at same"]);
    let ahead = site.run("table resume t --at 0=5 --dry-run").text();
    assert!(ahead.contains("offsets 3 to 4 are missing"), "{ahead}");

    let moves = site.run("table resume t --at same --yes -o json").json();
    assert_eq!(moves, serde_json::json!([{ "partition": 0, "from": 5, "to": 3, "shared_to": 3 }]));
    assert_eq!(site.copy(), 4);
}

#[test]
fn table_notes_the_gap_if_it_is_told_to_keep_its_offset_after_a_failover() {
    let site = after_failover();
    site.run("table resume t --at 0=5 --yes").ok();
    assert_eq!(site.copy(), 2);
    assert!(site.run("table describe t").text().contains("offsets 3 to 4 are missing"));
}

#[test]
fn unrelated_topic_is_not_the_same_and_earlier_rows_do_not_pass_for_its_records() {
    let site = Site::new("-p 1");
    site.produce(2);
    site.copy();
    assert!(site.run("table resume t --at same --dry-run").text().contains("no gap"));

    site.run("topic delete t --yes").ok();
    site.run("topic create t -p 1").ok();
    site.produce(3);
    site.run("table resume t --at same --yes").fails(1, &["could skip some", "--at start", "--at 0=2"]);
    let shown = site.run("table resume t --at 0=2 --dry-run");
    assert!(shown.stderr.contains("it is unknown where t parts"), "{}", shown.stderr);
    assert!(shown.text().contains("not checked"));

    site.run("table resume t --at 0=2 --yes").ok();
    assert_eq!(site.copy(), 1);
    assert!(site.run("table describe t").text().contains("offsets 0 to 1 are missing"));
    let verified = site.run("table verify t -o json").json();
    assert_eq!([&verified[0]["matched"], &verified[0]["unchecked"]], [1, 2], "{verified}");
}

#[test]
fn rows_with_the_offsets_of_other_records_differ_in_their_values() {
    let site = Site::new("-p 1");
    site.feed("produce t", "old\n").ok();
    site.run("table run t --table earlier --once").ok();
    site.run("topic delete t --yes").ok();
    site.run("topic create t -p 1").ok();
    site.feed("produce t", "new\n").ok();
    site.copy();

    let earlier = site.path("lake/earlier/data").read_dir().expect("a folder").next().expect("a file").expect("a file");
    std::fs::copy(earlier.path(), &site.data_files()[0]).expect("copied");
    site.run("table verify t --values").fails(1, &["differ from the topic"]);
}
