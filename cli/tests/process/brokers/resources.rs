//! Tests brokers that lack a resource: a port, a directory, disk space, file descriptors, or time to stop.

use crate::daemon::{Daemon, Setup};
use crate::running::Running;
use flowstone_test_support::blocking::until;
use flowstone_test_support::{PATIENCE, free_address};
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

fn folder() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary folder")
}

#[test]
fn taken_port_is_named() {
    let folder = folder();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = taken.local_addr().expect("its address").to_string();
    Setup::new(&folder.path().join("data")).at(&taken).start_fails().fails(1, &["listen.client", &taken, "in use"]);
    let setup = Setup::new(&folder.path().join("data"));
    setup.set(&format!("listen.admin={taken}")).start_fails().fails(1, &["listen.admin", &taken]);
    let port = taken.rsplit(':').next().expect("a port");
    crate::running::flowstone(&["dev", "--port", port]).fails(1, &[&taken, "in use", "--port"]);
}

#[test]
fn data_directory_of_running_broker_is_refused() {
    let folder = folder();
    let data = folder.path().join("data");
    let broker = Daemon::start(&data);
    Setup::new(&data).start_fails().fails(1, &[data.to_str().expect("text"), "in use by another"]);
    // The first broker continues. After it is killed, its data directory can be used again.
    broker.run(&["topic", "create", "t"]).ok();
    broker.kill();
    Daemon::start(&data);
}

#[test]
fn file_as_data_directory_is_refused() {
    let folder = folder();
    let file = folder.path().join("file");
    std::fs::write(&file, b"a file").expect("written");
    Setup::new(&file).start_fails().fails(1, &[file.to_str().expect("text")]);
    let below = file.join("data");
    crate::running::flowstone(&["dev", "--port", "0", "--data-dir", below.to_str().expect("text")])
        .fails(1, &[below.to_str().expect("text")]);
}

#[test]
fn data_directory_of_newer_format_is_refused() {
    let folder = folder();
    let data = folder.path().join("data");
    Daemon::start(&data).stop();
    let manifest = data.join("manifest");
    let mut bytes = std::fs::read(&manifest).expect("every data directory has one");
    // The file has a magic number, then the version, and at the end a CRC of everything before it.
    bytes[8..12].copy_from_slice(&99_u32.to_le_bytes());
    let covered = bytes.len() - 4;
    let crc = crc32fast::hash(&bytes[..covered]);
    bytes[covered..].copy_from_slice(&crc.to_le_bytes());
    std::fs::write(&manifest, bytes).expect("written");
    Setup::new(&data).start_fails().fails(1, &["99", "newer"]);
}

/// A temporary file system that a test has mounted. Dropping it unmounts the file system.
struct Mounted(PathBuf);

impl Mounted {
    /// Mounts a tmpfs. If this user may not mount, prints a message and returns `None`.
    fn tmpfs(at: &Path, options: &str) -> Option<Mounted> {
        std::fs::create_dir_all(at).expect("a folder to mount on");
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(at).output();
        match mounted {
            Ok(output) if output.status.success() => Some(Mounted(at.to_owned())),
            Ok(output) => {
                eprintln!("skipped: cannot mount a tmpfs: {}", String::from_utf8_lossy(&output.stderr).trim());
                None
            }
            Err(error) => {
                eprintln!("skipped: cannot run mount: {error}");
                None
            }
        }
    }

    fn remount(&self, options: &str) {
        let status = Command::new("mount").args(["-o", &format!("remount,{options}")]).arg(&self.0).status();
        assert!(status.expect("mount runs").success());
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn read_only_file_system_is_refused() {
    let folder = folder();
    let Some(mounted) = Mounted::tmpfs(&folder.path().join("disk"), "size=64m") else { return };
    let data = mounted.0.join("data");
    // On a read-only file system, the broker can neither create a data directory nor use an existing one.
    mounted.remount("ro");
    let config_beside = Setup::new(&folder.path().join("data")).set(&format!("node.data_dir={}", data.display()));
    config_beside.start_fails().fails(1, &[data.to_str().expect("text"), "ead-only"]);
    mounted.remount("rw");
    config_beside.start().stop();
    mounted.remount("ro");
    config_beside.start_fails().fails(1, &[data.to_str().expect("text"), "ead-only"]);
    mounted.remount("rw");
    config_beside.start();
}

#[test]
fn folder_without_write_permission_is_refused() {
    let folder = folder();
    let open = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(folder.path(), open).expect("ours");
    let closed = folder.path().join("closed");
    std::fs::create_dir(&closed).expect("made");
    std::fs::set_permissions(&closed, std::fs::Permissions::from_mode(0o555)).expect("ours");
    let data = closed.join("data");
    let setup = Setup::new(&folder.path().join("data")).set(&format!("node.data_dir={}", data.display()));
    let mut command = setup.command();
    if rustix::process::geteuid().is_root() {
        // Permissions do not restrict root, so the broker runs as the user `nobody`. The test ends here if that user
        // cannot run the program.
        command.uid(65_534).gid(65_534);
        let mut version = Command::new(crate::running::FLOWSTONE);
        if !version.arg("--version").uid(65_534).gid(65_534).output().is_ok_and(|output| output.status.success()) {
            eprintln!("skipped: this is root, and nobody else may run {}", crate::running::FLOWSTONE);
            return;
        }
    }
    Running::spawn(command).end().fails(1, &[data.to_str().expect("text"), "ermission"]);
}

#[test]
fn full_disk_refuses_writes_until_space_is_free() {
    let folder = folder();
    let Some(mounted) = Mounted::tmpfs(&folder.path().join("disk"), "size=96m") else { return };
    let data = mounted.0.join("data");
    let setup = Setup::new(&folder.path().join("data")).set(&format!("node.data_dir={}", data.display()));
    let broker = setup.start();
    // This file represents other users of the disk. It is removed later.
    std::fs::write(mounted.0.join("other"), vec![1; 24 << 20]).expect("space is left");
    broker.run(&["topic", "create", "t", "-c", "segment.bytes=8388608"]).ok();
    broker.feed(&["produce", "t"], b"before\n").ok();
    // These lines do not compress well, and they need more than the free disk space.
    let line = |number: usize| format!("{number:0999}\n");
    let many: String = (0..96 << 10).map(line).collect();
    let said = broker.feed(&["produce", "t", "--timeout", "20s"], many.as_bytes());
    let said = said.fails(4, &["not acknowledged", "the broker's disk"]);
    // All lines that were counted as acknowledged are stored in order, and no line is incomplete.
    let read = broker.run(&["consume", "t", "-e"]).text();
    let mut lines = read.split_inclusive('\n');
    assert_eq!(lines.next(), Some("before\n"));
    let whole = lines.clone().count();
    assert!(whole > 0 && lines.enumerate().all(|(number, text)| text == line(number)));
    let acknowledged: usize = said
        .lines()
        .find_map(|text| text.strip_prefix("produced ")?.split(' ').next()?.parse().ok())
        .unwrap_or_else(|| panic!("a count of what was acknowledged: {said}"));
    assert!((1..=whole).contains(&acknowledged), "{acknowledged} acknowledged, {whole} there");
    // The broker still serves requests that need no disk space, and it reports the full disk.
    broker.run(&["topic", "describe", "t"]).ok();
    // Once there is free disk space, the broker accepts writes again without a restart.
    std::fs::remove_file(mounted.0.join("other")).expect("there");
    broker.feed(&["produce", "t", "--timeout", "60s"], b"after\n").ok();
    assert!(broker.run(&["consume", "t", "--from", "-1", "-e"]).text() == "after\n");
    // The broker did not crash, and all lines are still stored after a restart.
    broker.kill();
    let broker = setup.start();
    assert_eq!(broker.run(&["consume", "t", "--from", "-1", "-e"]).text(), "after\n");
}

/// Starts a broker on a small tmpfs and produces until that disk is full. The returned `TempDir` contains the mount
/// point. Returns `None` if mounting fails.
fn on_a_disk_that_it_filled() -> Option<(Daemon, Setup, Mounted, tempfile::TempDir)> {
    let folder = folder();
    let mounted = Mounted::tmpfs(&folder.path().join("disk"), "size=96m")?;
    let data = mounted.0.join("data");
    let setup = Setup::new(&folder.path().join("data")).set(&format!("node.data_dir={}", data.display()));
    let broker = setup.start();
    broker.run(&["topic", "create", "t", "-c", "segment.bytes=8388608", "-c", "compression.type=none"]).ok();
    let many: String = (0..96 << 10).map(|number| format!("{number:0999}\n")).collect();
    let said = broker.feed(&["produce", "t", "--timeout", "20s"], many.as_bytes());
    said.fails(4, &["not acknowledged", "the broker's disk"]);
    Some((broker, setup, mounted, folder))
}

/// Deletes about 60 MB of the 80 MB in the topic `t`, so that the broker no longer considers its disk full. Deleting
/// less would not be enough: the disk may have only 4 MiB left, the broker needs `storage.free_bytes_min` of free
/// space, and an open segment preallocates up to 8 MiB.
fn trim_most(broker: &Daemon) {
    broker.run(&["topic", "trim", "t", "0", "60000", "--yes"]).ok();
}

#[test]
fn disk_filled_by_log_is_freed_by_trim_or_delete() {
    let Some((broker, setup, _mounted, _folder)) = on_a_disk_that_it_filled() else { return };
    // Trimming and deleting work on a full disk, both before and after a restart.
    trim_most(&broker);
    broker.feed(&["produce", "t", "--timeout", "60s"], b"after\n").ok();
    let many: String = (0..96 << 10).map(|number| format!("{number:0999}\n")).collect();
    broker.feed(&["produce", "t", "--timeout", "20s"], many.as_bytes()).fails(4, &["the broker's disk"]);
    assert!(broker.stop().0.success());
    let broker = setup.start();
    broker.run(&["consume", "t", "-n", "1"]).ok();
    broker.run(&["topic", "delete", "t", "--yes"]).fails(1, &["could not be undone", "--now"]);
    broker.run(&["topic", "delete", "t", "--yes", "--now"]).ok();
    broker.run(&["topic", "create", "t"]).ok();
    broker.feed(&["produce", "t", "--timeout", "60s"], b"a new one\n").ok();
    assert_eq!(broker.run(&["consume", "t", "-e"]).text(), "a new one\n");
}

#[test]
fn broker_without_free_byte_waits_and_reports_full_disk() {
    let Some((broker, setup, mounted, _folder)) = on_a_disk_that_it_filled() else { return };
    // Other files fill even the space that the broker left free.
    let fill = |name: &str| {
        let path = mounted.0.join(name);
        let mut file = std::fs::File::create(&path).expect("an empty file fits");
        while file.write_all(&[1; 1 << 12]).is_ok() {}
        path
    };
    let before = fill("before");
    let (status, messages) = broker.stop();
    assert!(status.success(), "{messages}");
    // Other files also fill the space that became free when the broker stopped.
    let after = fill("after");
    // The broker waits instead of ending and restarting in a loop. It becomes ready on its own once there is free disk
    // space.
    let mut fillers = vec![before, after];
    let broker = setup.start_heard(|message| {
        if message.contains("waiting to register with the controller") && message.contains("no space on the disk") {
            fillers.drain(..).for_each(|filler| std::fs::remove_file(filler).expect("it is ours"));
        }
    });
    assert!(fillers.is_empty(), "the broker became ready on a full disk");
    trim_most(&broker);
    broker.feed(&["produce", "t", "--timeout", "60s"], b"after\n").ok();
    assert_eq!(broker.run(&["consume", "t", "--from", "-1", "-e"]).text(), "after\n");
}

#[test]
fn sigterm_answers_accepted_requests_before_stop() {
    let folder = folder();
    let data = folder.path().join("data");
    let broker = Daemon::start(&data);
    broker.run(&["topic", "create", "t"]).ok();
    let mut produce = broker.begin(&["produce", "t", "-o", "json", "--timeout", "10s"]);
    let mut stdin = produce.child.stdin.take().expect("stdin is piped");
    let mut acknowledged = BufReader::new(produce.child.stdout.take().expect("stdout is piped")).lines();
    let feeding = std::thread::spawn(move || while stdin.write_all(&b"a line of some length\n".repeat(100)).is_ok() {});
    for _ in 0..1_000 {
        acknowledged.next().expect("acknowledgements come").expect("text");
    }
    // A consumer that waits for more records does not delay the broker's stop.
    let mut consume = broker.begin(&["consume", "t", "--timeout", "10s"]);
    let mut seen = BufReader::new(consume.child.stdout.take().expect("stdout is piped")).lines();
    seen.next().expect("a line").expect("text");
    let reading = std::thread::spawn(move || seen.map_while(Result::ok).count());
    let (status, messages) = broker.stop();
    assert!(status.success(), "{status}: {messages}");
    assert!(messages.contains("stopped"), "{messages}");
    let told = 1_000 + acknowledged.map_while(Result::ok).count();
    feeding.join().expect("feeding does not panic");
    drop(produce);
    drop(consume);
    reading.join().expect("reading does not panic");
    let broker = Daemon::start(&data);
    let there = broker.run(&["consume", "t", "-e"]).text().lines().count();
    assert!(there >= told, "{told} acknowledged, {there} there");
}

#[test]
fn second_signal_stops_broker() {
    let folder = folder();
    let broker = Daemon::start(&folder.path().join("data"));
    broker.signal(Signal::INT);
    let (status, messages) = broker.stop();
    assert!(status.code().is_some(), "{status}: {messages}");
}

#[test]
fn broker_without_file_descriptors_keeps_running_and_data() {
    let folder = folder();
    let data = folder.path().join("data");
    let broker = Setup::new(&data).open_files(120).start();
    broker.run(&["topic", "create", "t"]).ok();
    broker.feed(&["produce", "t"], b"before\n").ok();
    // There are more connections than file descriptors. Connections that the broker cannot accept wait, and the broker
    // does not end.
    let held: Vec<TcpStream> = (0..300).map_while(|_| TcpStream::connect(&broker.server).ok()).collect();
    assert!(held.len() > 120, "{}", held.len());
    drop(held);
    broker.feed(&["produce", "t", "--timeout", "60s"], b"after\n").ok();
    // There are more partitions than file descriptors. The request may fail or succeed, but the broker does not end.
    let ended = broker.run(&["topic", "create", "many", "-p", "500", "--timeout", "60s"]);
    let code = ended.status.code();
    assert!(matches!(code, Some(0 | 1 | 4)), "{code:?}: {}", ended.stderr);
    assert_eq!(broker.run(&["consume", "t", "-e", "--timeout", "60s"]).text(), "before\nafter\n");
    drop(broker);
    // With enough file descriptors, the broker has all data.
    let broker = Daemon::start(&data);
    assert_eq!(broker.run(&["consume", "t", "-e"]).text(), "before\nafter\n");
}

#[test]
fn crowd_of_kafka_clients_leaves_files_to_logs_and_operators() {
    let (folder, kafka) = (folder(), free_address().to_string());
    let setup = Setup::new(&folder.path().join("data")).set(&format!("listen.kafka={kafka}"));
    let broker = setup.open_files(256).start();
    let mut held: Vec<TcpStream> = (0..300).map(|_| TcpStream::connect(&kafka).expect("queued")).collect();
    // Connections are accepted in order, so the last one is refused after all others were handled.
    held[299].set_read_timeout(Some(PATIENCE)).expect("set");
    assert_eq!(held[299].read(&mut [0]).expect("closed by the broker"), 0);
    broker.run(&["topic", "create", "t", "-p", "40"]).ok();
    broker.feed(&["produce", "t"], b"one\n").ok();
    let why = "`limits.kafka_connections` is reached, which is 114 (from the limit on open files)";
    let health = broker.run(&["cluster", "health"]).text();
    assert!(health.contains(why) && health.contains("LimitNOFILE"), "{health}");
    let (status, messages) = broker.stop();
    assert!(status.success() && !messages.contains("Too many open files"), "{status}: {messages}");
    assert!((1..10).contains(&messages.matches(why).count()), "{messages}");
    assert!(messages.contains("128 (from the limit on open files)"), "{messages}");
}

#[test]
fn commands_name_the_limit_and_the_socket_if_the_client_port_is_full() {
    let folder = folder();
    let setup = Setup::new(&folder.path().join("data")).set("limits.connections=1");
    let broker = setup.set("limits.handshake_timeout=1h").start();
    let _held = TcpStream::connect(&broker.server).expect("queued");
    let refused = until("a refusal within the timeout", || {
        let ended = broker.run(&["cluster", "health", "--timeout", "1s"]);
        if ended.stderr.contains("`limits.connections`") { Ok(ended) } else { Err(ended.stderr) }
    });
    refused.fails(4, &["admin.sock"]);
    let doctor = String::from_utf8(broker.run(&["doctor"]).stdout).expect("text");
    assert!(doctor.contains("`limits.connections`") && doctor.contains("admin.sock"), "{doctor}");
}

#[test]
fn explain_shows_what_auto_means_here() {
    let explain = ["config", "explain", "--set", "limits.kafka_connections=32000", "-o", "json"];
    let rows = crate::running::flowstone(&explain).json();
    let row = |key: &str| rows.as_array().into_iter().flatten().find(|row| row["key"] == key).expect(key).clone();
    let derived = row("limits.kafka_connections_per_address");
    assert!(derived["value"] == "auto" && derived["effective"]["value"] == 31_500, "{derived}");
    assert!(row("limits.kafka_connections")["effective"].is_null());
}

#[test]
fn explain_shows_the_windows_in_effect() {
    let (stream, connection) = ("limits.stream_window_bytes", "limits.connection_window_bytes");
    for (set, wanted) in [
        ("node.id=1", [(stream, None), (connection, Some(16 << 20))]),
        ("limits.stream_window_bytes=1MiB", [(stream, None), (connection, None)]),
        ("limits.connection_window_bytes=8MiB", [(stream, Some(2 << 20)), (connection, None)]),
    ] {
        let rows = crate::running::flowstone(&["config", "explain", "--set", set, "-o", "json"]).json();
        for (key, value) in wanted {
            let row = rows.as_array().into_iter().flatten().find(|row| row["key"] == key).expect(key);
            assert_eq!(row["effective"]["value"].as_u64(), value, "{key} with {set}");
        }
    }
    let table = crate::running::flowstone(&["config", "explain"]).text();
    assert!(table.contains("8 MiB (here 16.0 MiB, from `limits.stream_window_bytes`)"), "{table}");
}

#[test]
#[cfg(target_os = "linux")]
fn broker_starts_as_many_threads_for_sockets_as_are_set() {
    let folder = folder();
    // Tokio's threads for blocking calls have the same name, but an idle broker has far fewer of them.
    let broker = Setup::new(&folder.path().join("data")).set("node.socket_threads=100").start();
    let threads = format!("/proc/{}/task", broker.process.pid().as_raw_nonzero());
    until("100 threads for sockets", || {
        let names = std::fs::read_dir(&threads).ok()?.flatten().map(|it| std::fs::read(it.path().join("comm")));
        (names.flatten().filter(|name| name == b"flowstone-io\n").count() >= 100).then_some(())
    });
    broker.run(&["topic", "create", "t"]).ok();
}
