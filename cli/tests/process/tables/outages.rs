//! Writers that are killed or paused, and a broker, a catalog and a registry that fail.

use super::catalog::Catalog;
use super::{Site, until_logged};
use crate::running::{Ended, Running};
use flowstone_test_support::blocking::until;
use flowstone_test_support::free_address;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

fn get(address: SocketAddr, path: &str) -> String {
    let (mut socket, mut text) = (TcpStream::connect(address).expect("a listener"), String::new());
    socket.write_all(format!("GET {path} HTTP/1.1\r\nhost: writer\r\n\r\n").as_bytes()).expect("sent");
    socket.read_to_string(&mut text).expect("text");
    text
}

#[test]
fn each_committed_record_is_one_row_after_pauses_and_kills() {
    let mut site = Site::new("-p 4");
    site.produce(1);
    let mut paused = site.writer("--commit-every 1h");
    until_logged(&mut paused, "committed");
    site.produce(20);
    let mut aborted = Running::spawn(site.command("produce t --transactional-id job"));
    aborted.child.stdin.as_mut().expect("piped").write_all(b"aborted\n").expect("sent");
    until("the open record", || site.run("consume t -e --isolation read_uncommitted").text().contains("aborted"));
    site.feed("produce t --transactional-id job", "committed\n").ok();

    // Another writer commits the records that this one holds.
    paused.signal(Signal::STOP).expect("sent");
    let mut killed = site.writer("--commit-every 100ms");
    until_logged(&mut killed, "committed");
    site.expect_rows("", 22);
    paused.signal(Signal::CONT).expect("sent");
    until_logged(&mut paused, "another commit has moved");

    let mut last = site.writer("--commit-every 100ms");
    site.produce(10);
    drop((killed, paused));
    // A writer that starts while the broker is away ends at once, so the restart waits for a commit of this one.
    site.produce(5);
    until_logged(&mut last, "committed");
    site.produce(5);
    site.restart();
    site.run("topic alter t --partitions 5 --yes").ok();
    site.produce(20);
    site.expect_rows("", 62);
    site.run("table describe t --sql").fails(0, &["gained partitions"]);
}

#[test]
fn writer_outlasts_a_catalog_that_is_away_loses_answers_and_expires_tokens() {
    let (mut site, address) = (Site::new("-p 1"), free_address());
    let (url, catalog) = Catalog::start(&site.path("warehouse"));
    let catalog = || catalog.lock().expect("no panic");
    site.lake = url;
    let login = "--namespace a.b --catalog-client-id writer --catalog-secret-file secret";
    std::fs::write(site.path("secret"), "s&cret\n").expect("written");
    site.run("table run t").fails(5, &["401", "--catalog-client-id"]);

    catalog().wrong_answers = vec![409, 504];
    let mut writer = site.writer(&format!("--commit-every 100ms --metrics {address} {login}"));
    for _ in 0..2 {
        site.produce(1);
        until_logged(&mut writer, "committed 1 row");
    }
    until("readiness", || get(address, "/readyz").contains(" 200 "));
    catalog().is_away = true;
    site.produce(3);
    until("no readiness", || get(address, "/readyz").contains("answered 404"));
    assert!(get(address, "/metrics").contains("flowstone_table_ready{table=\"t\"} 0"));
    catalog().token += 1;
    catalog().is_away = false;
    site.expect_rows(login, 5);

    let metrics =
        until("readiness", || Some(get(address, "/metrics")).filter(|it| it.contains("ready{table=\"t\"} 1")));
    let names = |text: &str| -> BTreeSet<String> {
        text.split(['`', '\n', '{']).filter(|word| word.starts_with("flowstone_table_")).map(str::to_owned).collect()
    };
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/operate/monitoring.md")).expect("a page");
    assert_eq!(names(&metrics), names(&page));

    catalog().table = None;
    Ended::of(writer).fails(1, &["was dropped"]);
}

#[test]
fn registry_that_does_not_answer_makes_no_record_bad() {
    let (site, address) = (Site::new("-p 1"), free_address());
    site.feed("produce t", "\0\0\0\0\x01x\n").ok();
    let mut writer = site.writer(&format!("--metrics {address} --registry http://{}", free_address()));
    until_logged(&mut writer, "cannot be reached");
    assert!(get(address, "/readyz").contains(" 503 "));
    assert_eq!(site.describe()["rows"], 0);
}
