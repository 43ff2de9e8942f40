//! Tests `flowstone queue work`: what its commands get, how they end, and how the worker ends.

use super::Site;
use flowstone_test_support::blocking::until;
use rustix::process::Signal;
use std::os::unix::fs::PermissionsExt;

/// A script that writes the process id of a child into the file `pid`, and waits for that child.
const HANGS: &str = "sleep 170 & echo $! > pid; wait";

#[track_caller]
fn wait_for_end(pid: &str) {
    // A process without a parent may stay a zombie.
    until("the process ends", || {
        std::fs::read_to_string(format!("/proc/{pid}/stat")).ok().is_none_or(|it| it.contains(") Z "))
    });
}

#[test]
fn exit_code_accepts_rejects_or_releases() {
    let site = Site::with_queue("--dead-letters dead --attempts 2 --backoff 0", "good\nbad\nflaky\ncrashing\n");
    let script = "case $(cat)-$FLOWSTONE_JOB_DELIVERIES in
        bad-*) seq 100000 >&2; echo 'no such address' >&2; exit 65;;
        flaky-1) exit 1;;
        crashing-*) echo boom >&2; kill -s KILL $$;;
        *) echo $FLOWSTONE_JOB_QUEUE $FLOWSTONE_JOB_TOPIC $FLOWSTONE_JOB_PARTITION $FLOWSTONE_JOB_OFFSET;;
    esac";
    let ended = site.work("-n 6", script).end();
    assert_eq!(String::from_utf8_lossy(&ended.stdout), "mail jobs 0 0\nmail jobs 0 2\n");
    let released = "jobs/0 at offset 2 released after attempt 1: exit code 1";
    ended.fails(0, &["\n99999\n", released, "SIGKILL", "2 accepted, 2 rejected, 2 released\n"]);
    site.progress_when(|progress| progress["lag"] == 0);
    assert_eq!(site.run("consume dead -e").text(), "bad\ncrashing\n");
    let letter = site.run("consume dead -n 1 -o json").text();
    assert!(letter.contains(r#"\n100000\nno such address""#), "{letter}");
    let letters = site.run("consume dead -e -o json").text();
    assert!(letters.contains("attempt 2, the last: signal: 9 (SIGKILL): boom"), "{letters}");
    site.run("topic resend dead").fails(0, &["2 records sent to jobs"]);
}

#[test]
fn any_bytes_reach_the_command_as_data() {
    let site = Site::with_queue("", "");
    let records = [
        r#"{"key": "$(touch hacked) 'a' *", "value": {"base64": "AP8KAA=="}}"#.to_owned(),
        r#"{"key": {"base64": "/wo="}, "value": null}"#.to_owned(),
        r#"{"key": {"base64": "YQBi"}, "value": ""}"#.to_owned(),
        r#"{"value": "no key"}"#.to_owned(),
        format!(r#"{{"key": "{}", "value": "long key"}}"#, "k".repeat(200_000)),
    ];
    site.produce("--input json", &records.join("\n"));
    let script = r#"printf '%s|%s|' "${FLOWSTONE_JOB_KEY-unset}" "${FLOWSTONE_JOB_KEY_BASE64-unset}"; cat; printf ';'"#;
    let ended = site.work("-n 5", script).end();
    let expected: [&[u8]; 3] = [
        b"$(touch hacked) 'a' *|JCh0b3VjaCBoYWNrZWQpICdhJyAq|\0\xff\n\0;",
        b"\xff\n|/wo=|;unset|YQBi|;",
        b"unset|unset|no key;unset|unset|long key;",
    ];
    assert_eq!(ended.stdout.escape_ascii().to_string(), expected.concat().escape_ascii().to_string());
    ended.fails(0, &["does not get the key, which has 200000 bytes", "5 accepted"]);
    assert!(!site.path("hacked").exists());
}

#[test]
fn command_that_ignores_stdin_or_leaves_a_process_does_not_hang() {
    let site = Site::with_queue("", &format!("{}\n", "x".repeat(900_000)));
    // On a busy machine, the second may pass before the job arrives.
    let ended = until("a worker that gets the job", || {
        let ended = site.work("--idle 1s", "head -c 3000000 /dev/zero; sleep 170 & echo $! > pid").end();
        if ended.stdout.is_empty() { Err(ended.stderr) } else { Ok(ended) }
    });
    assert_eq!(ended.stdout.len(), 3_000_000);
    ended.fails(0, &["1 accepted"]);
    wait_for_end(&site.line_of("pid"));
}

#[test]
fn command_that_cannot_start_ends_the_worker_and_uses_no_attempt() {
    let site = Site::with_queue("--attempts 1", "a\nb\n");
    site.worker("", &["no-such-program"]).end().fails(2, &["cannot start `no-such-program`"]);
    std::fs::write(site.path("job"), "#!/no/such/interpreter\n").expect("written");
    site.worker("", &["./job"]).end().fails(2, &["not executable"]);
    std::fs::set_permissions(site.path("job"), PermissionsExt::from_mode(0o755)).expect("changed");
    site.worker("--parallel 2", &["./job"]).end().fails(1, &["cannot start `./job`", "interpreter"]);
    assert_eq!(site.work("-n 2", "echo $(cat) $FLOWSTONE_JOB_DELIVERIES").end().text(), "a 1\nb 1\n");
}

#[test]
fn first_signal_lets_parallel_jobs_finish_beyond_their_lock_time() {
    let site = Site::with_queue("--lock 2s", "a\nb\nc\n");
    let worker = site.work("--parallel 2", "echo > began-$(cat); until test -e go; do sleep 0.05; done");
    site.line_of("began-a");
    site.line_of("began-b");
    worker.signal(Signal::TERM).expect("it runs");
    let left = |progress: &serde_json::Value| progress["open_jobs"][0]["remaining_ms"].as_u64();
    // A lock whose remaining time has grown was renewed.
    let last = std::cell::Cell::new(left(&site.progress()));
    site.progress_when(|progress| left(progress) > last.replace(left(progress)));
    std::fs::write(site.path("go"), "").expect("written");
    worker.end().fails(0, &["a second signal kills them", "2 accepted, 0 rejected, 0 released\n"]);
    assert_eq!(site.work("-n 1", "echo $(cat) $FLOWSTONE_JOB_DELIVERIES").end().text(), "c 1\n");
}

#[test]
fn second_signal_kills_the_commands_and_releases_their_records() {
    let site = Site::with_queue("--lock 1h --backoff 0", "a\n");
    let mut worker = site.work("", &format!("trap '' TERM; {HANGS}"));
    let pid = site.line_of("pid");
    until("the worker ends", || {
        worker.signal(Signal::INT).expect("it is not reaped");
        worker.child.try_wait().expect("it is our child")
    });
    worker.end().fails(1, &["killed 1 job;"]);
    wait_for_end(&pid);
    assert_eq!(site.work("-n 1", "echo $FLOWSTONE_JOB_DELIVERIES").end().text(), "2\n");
}

#[test]
fn processes_of_a_job_end_with_a_killed_worker() {
    let site = Site::with_queue("--lock 1h", "a\nb\n");
    // `timeout` moves itself into another process group.
    for command in [&["sh", "-c", HANGS][..], &["timeout", "170", "sh", "-c", HANGS]] {
        let mut worker = site.worker("", command);
        let pid = site.line_of("pid");
        worker.kill();
        wait_for_end(&pid);
        std::fs::remove_file(site.path("pid")).expect("removed");
    }
}

#[test]
fn command_is_stopped_after_its_timeout_and_when_its_lock_is_lost() {
    let site = Site::with_queue("--lock 1h", "a\n");
    let ended = site.work("-n 1 --job-timeout 1s", &format!("trap 'echo stopped; exit 0' TERM; {HANGS}")).end();
    assert_eq!(ended.stdout, b"stopped\n");
    ended.fails(0, &["ran longer than --job-timeout", "0 accepted, 0 rejected, 1 released"]);

    let site = Site::with_queue("--lock 1s --backoff 0", "a\n");
    let paused = site.work("-n 1", HANGS);
    let pid = site.line_of("pid");
    paused.signal(Signal::STOP).expect("it runs");
    assert_eq!(site.run("queue take mail -n 1").text(), "a\n");
    paused.signal(Signal::CONT).expect("it runs");
    paused.end().fails(1, &["the lock is lost", "1 not settled", "not all results were stored"]);
    wait_for_end(&pid);
}

#[test]
fn closed_stdout_ends_the_worker_and_uses_no_attempt() {
    let site = Site::with_queue("--attempts 1", "");
    let mut worker = site.work("", "echo sent");
    drop(worker.child.stdout.take());
    site.produce("", "a\nb\n");
    worker.end().fails(1, &["stdout is closed"]);
    assert_eq!(site.work("-n 2", "echo $(cat) $FLOWSTONE_JOB_DELIVERIES").end().text(), "a 1\nb 1\n");
}

#[test]
fn running_worker_follows_a_change_of_the_attempts() {
    let site = Site::with_queue("--attempts 1 --backoff 0", "a\n");
    let worker = site.work("-n 3", "case $(cat)-$FLOWSTONE_JOB_DELIVERIES in a-1) echo > began;; b-1) exit 1;; esac");
    site.line_of("began");
    site.run("queue alter mail --attempts 2").ok();
    site.produce("", "b\n");
    worker.end().fails(0, &["2 accepted, 0 rejected, 1 released"]);
}

#[test]
fn command_gets_headers_and_knows_a_tombstone() {
    let site = Site::with_queue("", "");
    let headers =
        r#"[{"key":"trace-id","value":"1"},{"key":"trace-id","value":"2"},{"key":"=\u0000","value":"\u0000"}]"#;
    let large = format!(r#"[{{"key":"trace-id","value":"{}"}}]"#, "h".repeat(200_000));
    let records = [("null", headers), (r#""""#, "[]"), (r#""v""#, large.as_str())];
    site.produce(
        "--input json",
        &records.map(|(value, headers)| format!(r#"{{"value":{value},"headers":{headers}}}"#)).join("\n"),
    );
    let script =
        r#"printf '%s|%s|%s;' "$FLOWSTONE_JOB_TOMBSTONE" "$FLOWSTONE_JOB_HEADER_TRACE_ID" "$FLOWSTONE_JOB_HEADERS""#;
    let ended = site.work("-n 3", script).end();
    assert_eq!(String::from_utf8_lossy(&ended.stdout), format!("1|2|{headers};||[];||;"));
    ended.fails(0, &["does not get the headers", "3 accepted"]);
}

#[test]
fn command_that_is_stopped_with_its_worker_has_used_its_only_attempt() {
    let site = Site::with_queue("--lock 1h", "a\n");
    site.run("queue alter mail --attempts 1").ok();
    site.run("queue alter mail -c flowstone.drop.failed=true").fails(0, &["warning: with one attempt"]);
    assert!(!site.run("queue alter mail --dead-letters dead").stderr.contains("one attempt"));
    site.work("", "kill $PPID $$").end().fails(0, &["rejected after attempt 1"]);
    assert_eq!(site.run("consume dead -n 1 -f %v").text(), "a");
}

#[test]
fn command_that_is_stopped_with_its_worker_keeps_its_last_attempt_unless_it_has_crashed() {
    let site = Site::with_queue("--attempts 2 --backoff 0 --lock 1h", "a\n");
    site.work("-n 1", "exit 1").end().fails(0, &["1 released"]);
    // The worker gets its signal before the command ends, or after. A write to the ended command's stderr would be fatal.
    let later = "setsid sh -c \"echo > apart; while kill -0 $$ 2>/dev/null; do :; done; kill $PPID\" & until test -e apart; do :; done; kill $$";
    for script in ["kill $PPID $$", "kill $PPID; exit 1", later] {
        site.work("", script).end().fails(0, &["0 rejected, 0 released, 1 given back"]);
    }
    site.work("", "kill $PPID; kill -s KILL $$").end().fails(0, &["rejected after attempt 2"]);
}
