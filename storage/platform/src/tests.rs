//! Runs the portable ways, whichever way the build has chosen, and compares them with the chosen ones.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::process::{Command, Stdio};

use crate::{machine, portable, process};

/// Set in a process that a test has started to run that same test.
const IN_CHILD: &str = "FLOWSTONE_TEST_CHILD";

/// Returns a shell that runs `script`, in which `"$@"` runs the test `name`.
fn shell(script: &str, name: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", script, "sh"]).arg(std::env::current_exe().expect("a path")).arg(name).env(IN_CHILD, "1");
    shell
}

#[test]
fn pipe_is_closed_once_its_reader_is_gone_and_a_file_never() {
    let (reader, writer) = io::pipe().expect("a pipe");
    let file = portable::files::unnamed().expect("a file");
    assert!(!process::is_closed(&writer) && !portable::process::is_closed(&writer));
    assert!(!process::is_closed(&file) && !portable::process::is_closed(&file));
    drop(reader);
    portable::process::wait_until_closed(&writer);
    assert!(process::is_closed(&writer));
}

#[test]
fn listener_on_loopback_is_found_from_the_wildcard_address() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let port = listener.local_addr().expect("an address").port();
    assert!(portable::sockets::would_share_port((Ipv4Addr::UNSPECIFIED, port).into()));
    assert!(!portable::sockets::would_share_port((Ipv4Addr::UNSPECIFIED, 0).into()));
}

#[test]
fn figures_of_the_machine_and_the_process_are_known() {
    assert!(machine::memory_bytes().is_some() && portable::machine::memory_bytes() >= machine::memory_bytes());
    let (before, stats) = (process::stats(), portable::process::stats());
    assert!(stats.open_files >= Some(3) && stats.cpu_seconds >= before.cpu_seconds, "{before:?} {stats:?}");
    if cfg!(any(target_os = "macos", not(portable))) {
        assert_eq!(machine::boot_id().map(|id| id.len()), Some(36));
    }
}

#[test]
fn ignored_hangup_is_noticed() {
    assert_eq!(portable::process::ignores_hangup(), process::ignores_hangup());
    if std::env::var_os(IN_CHILD).is_some() {
        return assert!(portable::process::ignores_hangup());
    }
    let child = shell("trap '' HUP; exec \"$@\"", "ignored_hangup_is_noticed").output().expect("run");
    assert!(String::from_utf8_lossy(&child.stdout).contains("1 passed"), "{child:?}");
}

#[test]
fn limit_of_256_open_files_is_raised() {
    if std::env::var_os(IN_CHILD).is_some() {
        portable::process::allow_usual_open_files();
        return assert_eq!(rustix::process::getrlimit(rustix::process::Resource::Nofile).current, Some(1024));
    }
    let child = shell("ulimit -Sn 256; exec \"$@\"", "limit_of_256_open_files_is_raised").output().expect("run");
    assert!(String::from_utf8_lossy(&child.stdout).contains("1 passed"), "{child:?}");
}

#[test]
fn process_ends_with_its_parent() {
    if std::env::var_os(IN_CHILD).is_some() {
        portable::process::end_with_parent().expect("watching");
        io::stderr().write_all(b"+").expect("written");
        std::thread::sleep(std::time::Duration::from_secs(60));
        return io::stderr().write_all(b"still here").expect("written");
    }
    let mut parent = shell("\"$@\" & wait", "process_ends_with_its_parent");
    let mut parent = parent.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("started");
    let mut of_child = parent.stderr.take().expect("a pipe");
    of_child.read_exact(&mut [0]).expect("the child watches");
    parent.kill().expect("killed");
    parent.wait().expect("ended");
    assert_eq!(io::read_to_string(of_child).expect("read"), "");
}
