//! Tests what brokers say of themselves and of each other while a disk hangs, and `cluster health --without`.

mod all_slow;

use crate::daemon::{Daemon, Setup};
use crate::dev_cluster::until;
use crate::running::{Ended, Running};
use flowstone_test_support::{Process, free_address};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

/// A library that blocks the flushes of a process while the file exists that `HANG_WHILE` names. If that file is not
/// empty, it blocks only those below a folder `fast`. While the file of `SLOW_WHILE` exists, a flush takes 1.6 s,
/// or twice as long if that file is not empty. An archive stays fast.
const SOURCE: &str = r#"
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
static int path_has(int file, const char *part) {
    char name[32], path[4096] = {0};
    snprintf(name, sizeof name, "/proc/self/fd/%d", file);
    return readlink(name, path, sizeof path - 1) > 0 && strstr(path, part);
}
static int hangs(int file) {
    struct stat about;
    if (stat(getenv("HANG_WHILE"), &about) != 0) return 0;
    return about.st_size == 0 || path_has(file, "/fast/");
}
static int flush(long call, int file) {
    while (hangs(file)) usleep(50000);
    struct stat about;
    int is_slow = stat(getenv("SLOW_WHILE"), &about) == 0 && !path_has(file, "/archive");
    int steps = !is_slow ? 0 : about.st_size > 0 ? 64 : 32;
    for (int step = 0; step < steps && access(getenv("SLOW_WHILE"), F_OK) == 0; step++) usleep(50000);
    return syscall(call, file);
}
int fsync(int file) { return flush(SYS_fsync, file); }
int fdatasync(int file) { return flush(SYS_fdatasync, file); }
"#;

/// Brokers whose disks a test can make hang. The first three are the seeds.
struct Brokers {
    running: Vec<Daemon>,
    folder: TempDir,
}

impl Brokers {
    fn start(racks: &[&str]) -> Self {
        Self::start_with(racks, |setup, _| setup)
    }

    /// `change` gets the settings of each broker, and the folder of the test.
    fn start_with(racks: &[&str], change: impl Fn(Setup, &Path) -> Setup) -> Self {
        let mut brokers = Self { running: Vec::new(), folder: tempfile::tempdir().expect("a temporary folder") };
        let library = brokers.folder.path().join("hang.so");
        let mut compiler = Command::new("cc");
        compiler.args(["-std=gnu23", "-shared", "-fPIC", "-x", "c", "-", "-o"]).arg(&library);
        Running::spawn(compiler).with_input(SOURCE.as_bytes()).ok();
        let peers: Vec<String> = racks.iter().map(|_| free_address().to_string()).collect();
        for (id, (rack, peer)) in (1..).zip(racks.iter().zip(&peers)) {
            let admin = free_address().to_string();
            let setup = Setup::new(&brokers.folder.path().join(format!("data-{id}")))
                .at_one_address()
                .set(&format!("node.id={id}"))
                .set(&format!("node.rack={rack}"))
                .set(&format!("listen.peer={peer}"))
                .set(&format!("listen.admin={admin}"))
                .set(&format!("cluster.seeds={}", peers[..peers.len().min(3)].join(",")));
            let setup = change(setup, brokers.folder.path());
            let mut command = setup.command();
            command.env("LD_PRELOAD", &library).env("HANG_WHILE", brokers.switch(id));
            command.env("SLOW_WHILE", brokers.slow_switch());
            let process = Process::logged(command.stdin(Stdio::null()).stdout(Stdio::null())).expect("it starts");
            let server = setup.address().to_owned();
            brokers.running.push(Daemon { process, server, admin, ready_after: Duration::ZERO });
        }
        (1..=racks.len()).for_each(|id| brokers.until_probe_says(id, "HTTP/1.1 200"));
        brokers
    }

    fn switch(&self, id: usize) -> PathBuf {
        self.folder.path().join(format!("hang-{id}"))
    }

    fn slow_switch(&self) -> PathBuf {
        self.folder.path().join("slow")
    }

    fn set_hanging(&self, id: usize, hangs: bool) {
        let switch = self.switch(id);
        let switched = if hangs { std::fs::write(switch, "") } else { std::fs::remove_file(switch) };
        switched.expect("the folder is writable");
    }

    /// Returns the whole response of a broker's admin listener.
    fn get(&self, id: usize, path: &str) -> std::io::Result<String> {
        let mut socket = TcpStream::connect(&self.running[id - 1].admin)?;
        socket.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes())?;
        let mut response = String::new();
        socket.read_to_string(&mut response).map(|_| response)
    }

    #[track_caller]
    fn until_probe_says(&self, id: usize, text: &str) {
        until(text, || match self.get(id, "/readyz") {
            Ok(response) if response.contains(text) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }

    /// Runs a command against the broker `id`.
    #[track_caller]
    fn run(&self, id: usize, line: &str) -> Ended {
        self.running[id - 1].run(&line.split(' ').collect::<Vec<_>>())
    }

    /// Waits until the health has one cause, the disk of the broker `hung`, and returns it.
    #[track_caller]
    fn until_only_cause_is_disk(&self, asked: usize, hung: usize) -> Value {
        until("the disk to be the only cause", || {
            let ended = self.run(asked, "cluster health -o json");
            let health: Value = serde_json::from_slice(&ended.stdout).map_err(|_| ended.stderr.clone())?;
            match health["causes"].as_array().map(Vec::as_slice) {
                Some([cause]) if cause["what"] == format!("the disk of broker {hung} hangs") => {
                    ended.fails(1, &["not healthy"]);
                    Ok(health)
                }
                _ => Err(health.to_string()),
            }
        })
    }
}

#[test]
fn idle_single_broker_with_a_hung_disk_is_not_ready_and_leads_nothing() {
    let brokers = Brokers::start(&["a"]);
    brokers.run(1, "topic create t -p 1").ok();
    let leader = || brokers.run(1, "partition list -o json").json()[0]["leader"].clone();
    assert_eq!(leader(), 1);
    brokers.set_hanging(1, true);
    brokers.until_probe_says(1, "not ready\ndisk: it hangs");
    brokers.until_only_cause_is_disk(1, 1);
    assert_eq!(leader(), Value::Null);
    assert!(brokers.get(1, "/metrics").expect("metrics").contains("\nflowstone_disk_hangs 1\n"));
    brokers.set_hanging(1, false);
    brokers.until_probe_says(1, "HTTP/1.1 200");
    brokers.run(1, "cluster health --wait 2m").ok();
    assert_eq!(leader(), 1);
}

#[test]
fn broker_whose_journal_hangs_or_is_deleted_is_not_ready() {
    let brokers = Brokers::start_with(&["a"], |setup, folder| {
        std::fs::create_dir(folder.join("fast")).expect("a folder");
        setup.set(&format!("storage.journal_dir={}", folder.join("fast").display()))
    });
    brokers.run(1, "topic create wide -p 20").ok();
    let keyed: String = (0..400).map(|key| format!("{{\"key\": \"{key}\", \"value\": \"small\"}}\n")).collect();
    let inside = |dir: &Path| std::fs::read_dir(dir).expect("a folder").map(|entry| entry.expect("a name").path());
    let fast = brokers.folder.path().join("fast");
    let journal = until("the journal to have a file", || {
        brokers.running[0].feed(&["produce", "wide", "--input", "json"], keyed.as_bytes()).ok();
        inside(&fast).find(|journal| inside(journal).count() > 1).ok_or_else(|| "it has none".to_owned())
    });
    std::fs::write(brokers.switch(1), "only the journal").expect("written");
    brokers.until_probe_says(1, "disk: it hangs: a write to the journal in `storage.journal_dir`");
    brokers.until_only_cause_is_disk(1, 1);
    brokers.set_hanging(1, false);
    brokers.until_probe_says(1, "HTTP/1.1 200");
    std::fs::remove_dir_all(&journal).expect("removed");
    brokers.until_probe_says(1, &format!("{}/LOCK is gone", journal.display()));
}

#[test]
fn racks_few_replicas_and_a_hung_controller_decide_which_broker_can_stop() {
    let brokers = Brokers::start(&["a", "b", "c", "a"]);
    let run = |line: &str| brokers.run(4, line);
    let rack_notes = || {
        let health = run("cluster health --wait 2m -o json").json();
        let notes = health["notes"].as_array().expect("notes").iter().filter(|note| note["kind"] == "racks");
        notes.map(|note| note["topics"].clone()).collect::<Vec<_>>()
    };
    run("topic create t -p 1 -r 3").ok();
    run("partition move t 0 --to 1,2,4").ok();
    assert_eq!(rack_notes(), [json!([{"topic": "t", "partitions": [0]}])], "and the cluster is healthy");
    let examined = String::from_utf8(run("doctor").stdout).expect("text");
    assert!(examined.contains("1 partition (t/0) would not survive the loss of rack `a`"), "{examined}");
    run("partition move t 0 --to 1,2,3").ok();
    assert!(rack_notes().is_empty());

    // Waiting helps in neither case, so the command does not wait.
    run("cluster health --without 9 --wait 1h").fails(1, &["there is no broker 9"]);
    run("topic create single -p 1 -r 1").ok();
    run("partition move single 0 --to 4").ok();
    run("cluster health --without 4 --wait 1h").fails(1, &["1 partition (single/0) would stop"]);
    run("cluster health --without 4 --allow-downtime --wait 2m").ok();

    let controller = run("cluster health --without 1 --wait 2m -o json").json()["controller"].as_u64();
    let hung = controller.expect("a controller") as usize;
    let other = hung % 3 + 1;
    brokers.set_hanging(hung, true);
    let refused = run(&format!("cluster health --without {other}"));
    assert!(!refused.status.success(), "the disk is probed for this answer");
    brokers.until_probe_says(hung, "not ready\ndisk: it hangs");
    for asked in [hung, other] {
        let health = brokers.until_only_cause_is_disk(asked, hung);
        let mut lacking = health["partitions"].as_array().expect("partitions").iter();
        let in_sync = &lacking.find(|partition| partition["topic"] == "t").expect("it lacks a replica")["in_sync"];
        assert!(!in_sync.as_array().expect("brokers").contains(&json!(hung)), "{health}");
    }
    brokers.until_probe_says(other, "HTTP/1.1 200");
    let why = format!("the disk of broker {hung} hangs");
    run(&format!("cluster health --without {other}")).fails(1, &["the metadata and", why.as_str()]);
    run(&format!("cluster health --without {hung} --wait 2m")).ok();
    brokers.set_hanging(hung, false);
    run(&format!("cluster health --without {other} --wait 2m")).ok();
}
