//! Tests brokers whose files another program deletes, moves or replaces while they run.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use flowstone_test_support::free_address;
use serde_json::json;
use tempfile::TempDir;

use crate::daemon::{Daemon, Setup};
use crate::dev_cluster::until;

/// Brokers that all have the only partition of the topic `t`.
struct Site {
    brokers: Vec<Daemon>,
    setups: Vec<Setup>,
    /// The topic's folder in a data directory.
    topic: PathBuf,
    /// The acknowledged records, one in each line.
    ledger: String,
    folder: TempDir,
}

impl Site {
    /// Starts `count` brokers, and writes two records that take a segment each.
    fn of(count: usize) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let peers: Vec<String> = (0..count).map(|_| free_address().to_string()).collect();
        let setup = |index: usize| {
            Setup::new(&folder.path().join(format!("data-{index}")))
                .at_one_address()
                .set(&format!("node.id={}", index + 1))
                .set(&format!("listen.peer={}", peers[index]))
                .set(&format!("cluster.seeds={}", peers.join(",")))
        };
        let setups = (0..count).map(setup).collect();
        let mut site = Self { brokers: Vec::new(), setups, topic: PathBuf::new(), ledger: String::new(), folder };
        site.start();
        site.says(&format!("topic create t -p 1 -r {count} -c segment.bytes=1048576"));
        let described = site.brokers[0].run(&["topic", "describe", "t", "-o", "json"]).json();
        site.topic = Path::new("topics").join(described["topic_id"].as_str().expect("an id"));
        for letter in ["a", "b"] {
            site.write(&letter.repeat(600_000));
        }
        until("two segments on each broker", || (0..count).all(|broker| site.segments(broker).len() == 2));
        site
    }

    fn start(&mut self) {
        self.brokers = std::thread::scope(|scope| {
            let starting: Vec<_> = self.setups.iter().map(|setup| scope.spawn(|| setup.start())).collect();
            starting.into_iter().map(|broker| broker.join().expect("it starts")).collect()
        });
    }

    fn restart(&mut self) {
        self.brokers.drain(..).for_each(|broker| drop(broker.stop()));
        self.start();
    }

    fn kill_and_start(&mut self) {
        self.brokers.drain(..).for_each(Daemon::kill);
        self.start();
    }

    fn data(&self, broker: usize) -> PathBuf {
        self.folder.path().join(format!("data-{broker}"))
    }

    fn segments(&self, broker: usize) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.data(broker).join(&self.topic).join("0")).into_iter().flatten().flatten();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
        paths.sort();
        paths
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    fn says(&self, line: &str) -> String {
        self.brokers[0].run(&line.split(' ').collect::<Vec<_>>()).text()
    }

    #[track_caller]
    fn write(&mut self, value: &str) {
        self.brokers[0].feed(&["produce", "t", "--compression", "none"], value.as_bytes()).ok();
        self.ledger.extend([value, "\n"]);
    }

    #[track_caller]
    fn assert_whole(&self) {
        self.says("cluster health --wait 2m");
        let read = self.says("consume t -e");
        assert!(read == self.ledger, "read {} of {} records", read.lines().count(), self.ledger.lines().count());
    }

    /// Waits until a page of the broker's admin listener has `text`.
    #[track_caller]
    fn until_page_has(&self, broker: usize, path: &str, text: &str) {
        until(text, || {
            let mut socket = TcpStream::connect(&self.brokers[broker].admin).expect("it listens");
            write!(socket, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").expect("sent");
            let mut page = String::new();
            socket.read_to_string(&mut page).expect("an answer");
            if page.contains(text) { Ok(()) } else { Err(page) }
        });
    }
}

/// Deletes a file or a folder. It is renamed first, so that the broker cannot add a file during the deletion.
fn delete(path: &Path) {
    let doomed = path.with_extension("doomed");
    fs::rename(path, &doomed).expect("renamed");
    if doomed.is_dir() { fs::remove_dir_all(doomed) } else { fs::remove_file(doomed) }.expect("removed");
}

fn copy(from: &Path, to: &Path) {
    // A temporary file may vanish during the copy.
    until("a copy", || {
        drop(fs::remove_dir_all(to));
        Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs").success()
    });
}

#[test]
fn deleted_files_of_an_idle_broker_are_saved_and_noted() {
    let mut site = Site::of(1);
    let data = site.data(0);
    let others = [site.topic.join("0/replica"), site.topic.clone(), "hard-state-00000".into(), "manifest".into()];
    let paths = site.segments(0).into_iter().chain(others.map(|path| data.join(path)));
    for (count, path) in (1..).zip(paths) {
        delete(&path);
        site.until_page_has(0, "/metrics", &format!("flowstone_files_vanished_total {count}\n"));
        until("the file", || path.exists());
        site.write("next");
    }
    assert!(site.says("cluster health --wait 2m -o json").contains("find and stop the program"));
    site.kill_and_start();
    site.assert_whole();
    assert!(!site.says("cluster health -o json").contains("vanished"));
}

#[test]
fn stop_right_after_the_deletion_of_the_data_directory_keeps_all_records() {
    let mut site = Site::of(1);
    delete(&site.data(0));
    site.restart();
    site.assert_whole();
}

#[test]
fn older_copy_in_place_of_the_data_directory_is_brought_up_to_date() {
    let mut site = Site::of(1);
    let older = site.folder.path().join("older");
    copy(&site.data(0), &older);
    site.write("newer");
    fs::rename(site.data(0), site.folder.path().join("original")).expect("renamed");
    fs::rename(older, site.data(0)).expect("renamed");
    site.until_page_has(0, "/readyz", "was moved or unmounted, and has taken the records");
    site.restart();
    site.assert_whole();
}

#[test]
fn restart_does_not_take_an_empty_mount_point_for_a_new_disk() {
    let mut site = Site::of(1);
    let away = site.folder.path().join("away");
    fs::rename(site.data(0), &away).expect("renamed");
    fs::create_dir(site.data(0)).expect("created");
    site.until_page_has(0, "/readyz", "put it back, and the broker goes on by itself");
    site.brokers.drain(..).for_each(Daemon::kill);
    site.setups[0].start_fails().fails(1, &["was moved or unmounted while its broker ran: put it back"]);
    fs::rename(away, site.data(0)).expect("only an empty folder can be replaced");
    site.start();
    site.assert_whole();
}

#[test]
fn empty_mount_point_stays_empty_and_the_broker_goes_on_when_its_directory_is_back() {
    let mut site = Site::of(1);
    let away = site.folder.path().join("away");
    fs::rename(site.data(0), &away).expect("renamed");
    fs::create_dir(site.data(0)).expect("created");
    site.until_page_has(0, "/readyz", "partition t-0: the data directory");
    site.until_page_has(0, "/readyz", "put it back, and the broker goes on by itself");
    assert!(!site.brokers[0].feed(&["produce", "t", "--timeout", "2s"], b"refused").status.success());
    fs::rename(away, site.data(0)).expect("only an empty folder can be replaced");
    site.write("accepted");
    site.kill_and_start();
    site.assert_whole();
}

#[test]
fn segment_that_was_not_open_can_be_put_back_or_becomes_a_lost_range() {
    let mut site = Site::of(1);
    site.restart();
    let oldest = site.segments(0).remove(0);
    let away = site.folder.path().join("away");
    fs::rename(&oldest, &away).expect("renamed");
    site.until_page_has(0, "/readyz", "copy them back and restart this broker");
    fs::copy(away, &oldest).expect("copied");
    site.restart();
    site.assert_whole();

    site.restart();
    delete(&site.data(0).join(&site.topic));
    site.until_page_has(0, "/readyz", "`flowstone partition recover --all` goes on without them");
    site.kill_and_start();
    site.says("partition recover --all");
    site.ledger = site.ledger.split_once('\n').expect("two records").1.to_owned();
    site.write("next");
    site.assert_whole();
    let described = site.brokers[0].run(&["topic", "describe", "t", "-o", "json"]).json();
    let lost = described["partitions"][0]["lost"].as_array().expect("a list").iter();
    let lost: Vec<_> = lost.map(|range| json!([range["first_offset"], range["end_offset"]])).collect();
    assert_eq!(lost, [json!([0, 1])]);
}

#[test]
fn three_brokers_survive_the_deletion_of_all_data_and_copy_a_segment_that_one_has_lost() {
    let mut site = Site::of(3);
    (0..3).for_each(|broker| delete(&site.data(broker)));
    until("the segments", || (0..3).all(|broker| site.segments(broker).len() == 2));
    site.write("next");
    site.says("cluster health --wait 2m");
    site.restart();
    site.says("cluster health --wait 2m");

    let oldest = site.segments(1).remove(0);
    delete(&oldest);
    until("the copy", || fs::metadata(&oldest).is_ok_and(|file| file.len() > 600_000));
    site.assert_whole();
}

#[test]
fn replica_in_a_moved_directory_is_neither_called_lost_nor_given_up() {
    let site = Site::of(3);
    site.says("partition move t 0 --to 3 --yes");
    let away = site.folder.path().join("away");
    fs::rename(site.data(2), &away).expect("renamed");
    until("only the advice that keeps the records", || {
        let health = String::from_utf8_lossy(&site.brokers[0].run(&["cluster", "health"]).stdout).into_owned();
        let is_known = ["disk of broker 3 fail", "has taken the records"].iter().all(|text| health.contains(text));
        if is_known && !health.contains("waiting does not help") { Ok(()) } else { Err(health) }
    });
    until("the refusal", || {
        let said = site.brokers[0].run(&["partition", "recover", "t", "0", "--empty"]).stderr;
        if said.contains("the replica on broker 3 is not lost") { Ok(()) } else { Err(said) }
    });
    fs::rename(away, site.data(2)).expect("renamed");
    site.assert_whole();
}
