//! Advice of `doctor` that needs an hour of uptime, or a second machine.

use super::operator::{DOCTOR, Operator, until};
use flowstone_chaos::{Namespaces, Process, flowstone_binary};
use std::process::{Command, Stdio};

#[test]
fn restart_is_explained_by_the_log() {
    let mut operator = Operator::prepare(3);
    let library = operator.library("uptime", include_str!("uptime.c"));
    let path = operator.path("skipped");
    let skipped = std::fs::File::create(&path).expect("created");
    (1..=3).for_each(|id| {
        operator.cluster.broker(id).set_prelude(format!("export LD_PRELOAD={library:?} SKIPPED={path:?}"))
    });
    let mut operator = operator.started();
    skipped.set_len(61 * 60).expect("an hour passes");
    operator.is_mended();
    operator.restart(3, "");
    operator.is_told(DOCTOR, "if the restart was not planned, check its log for the cause");
    operator.is_told(DOCTOR, "broker 3 started");
    let log = operator.cluster.broker(3).messages();
    assert!(log.contains("stopping"), "a planned stop is logged: {log}");
    skipped.set_len(67 * 60).expect("six minutes pass");
    operator.is_mended();
}

#[test]
fn closed_admin_port_is_reached() {
    const ADVICE: &str = "run this on the broker's machine, or open `listen.admin` to this one";
    let made = Namespaces::new(1).inspect_err(|failure| eprintln!("skipped, this test needs root: {failure}"));
    let Ok(machines) = made else { return };
    let program = flowstone_binary().expect("the program");
    let folder = tempfile::tempdir().expect("a folder");
    let host = machines.address(1).to_string();
    let config = "node.id = 1\nnode.data_dir = 'data'\nsecurity.insecure = true";
    std::fs::write(folder.path().join("broker.toml"), config).expect("written");
    let start = |admin_host: &str| {
        let mut command = machines.broker(1, &program);
        command
            .args(["broker", "--config", "broker.toml"])
            .current_dir(&folder)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        command.args(["--set", &format!("listen.client={host}:7070")]);
        command.args(["--set", &format!("listen.admin={admin_host}:7072")]);
        Process::logged(&mut command).expect("it starts")
    };
    let doctor = |mut command: Command, wants_advice: bool| {
        command.args(["doctor", "--server", &format!("{host}:7070")]);
        until("the verdict of `doctor`", || {
            let output = command.output().expect("it runs");
            let printed = String::from_utf8_lossy(&output.stdout).into_owned();
            if output.status.success() && printed.contains(ADVICE) == wants_advice { Ok(()) } else { Err(printed) }
        });
    };
    let broker = start("127.0.0.1");
    doctor(machines.client(&program), true);
    doctor(machines.broker(1, &program), false);
    drop(broker);
    let _broker = start(&host);
    doctor(machines.client(&program), false);
}
