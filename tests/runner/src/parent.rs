//! The process between the runner and a test. It makes the test's processor time complete.
//!
//! The system adds the time of a process to that of the parent that waits for it. A test that kills `flowstone dev`
//! leaves brokers without a parent, and their time would be lost. This process adopts them, and waits for them.

use std::ffi::OsString;
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};
use std::{io, thread};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};

/// The first argument with which the runner starts itself as the parent of a test. The test's command follows.
pub(crate) const FLAG: &str = "--parent-of";

/// Time after which a test is killed, and has failed.
const TIME_MAX: Duration = Duration::from_mins(30);
/// Longest wait for the processes that a test has left behind.
const LEFT_BEHIND_MAX: Duration = Duration::from_secs(5);

/// Runs a test, and waits for all its processes. Returns whether the test has ended with exit code 0.
pub(crate) fn run(program: &OsString, arguments: &[OsString]) -> io::Result<ExitCode> {
    set_child_subreaper(Some(getpid()))?;
    let test = Pid::from_child(&Command::new(program).args(arguments).spawn()?);
    thread::spawn(move || {
        thread::sleep(TIME_MAX);
        println!("The test is killed after {TIME_MAX:?}.");
        let _ = kill_process(test, Signal::KILL);
    });
    let status = loop {
        if let Some((ended, status)) = wait(WaitOptions::empty())?
            && ended == test
        {
            break status;
        }
    };
    if let Some(signal) = status.terminating_signal() {
        println!("The test was ended by signal {signal}.");
    }
    let began = Instant::now();
    // The call fails once there is no child.
    while let Ok(ended) = wait(WaitOptions::NOHANG) {
        if began.elapsed() > LEFT_BEHIND_MAX {
            println!("NOTE: the test has left a process behind, whose processor time is not counted");
            break;
        }
        if ended.is_none() {
            thread::sleep(Duration::from_millis(3));
        }
    }
    Ok(if status.exit_status() == Some(0) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
