//! Runs the program on what earlier releases stored. `tests/stores/README.md` describes the stores.

mod copiers;
mod migration;
mod tables;

use std::path::PathBuf;
use std::process::Command;

use flowstone_test_support::Process;
use flowstone_test_support::blocking::until;
use flowstone_test_support::stores::{broker_command, client_address};
use serde_json::Value;

use crate::running::{Ended, FLOWSTONE, Running, program};

/// The processes of a store's brokers. Dropping this value kills them with SIGKILL.
struct Brokers {
    processes: Vec<Process>,
    servers: String,
}

impl Brokers {
    /// Starts the brokers with these configuration files, and does not wait.
    fn launch(configs: &[PathBuf]) -> Brokers {
        let start = |config: &PathBuf| Process::logged(&mut broker_command(FLOWSTONE, config)).expect("it starts");
        let servers: Vec<_> = configs.iter().map(|config| client_address(config)).collect();
        Brokers { processes: configs.iter().map(start).collect(), servers: servers.join(",") }
    }

    /// Starts the brokers, and waits until each is ready.
    fn start(configs: &[PathBuf]) -> Brokers {
        let mut brokers = Brokers::launch(configs);
        for process in &mut brokers.processes {
            until("the broker to be ready", || process.next_logged(crate::daemon::ready_at));
        }
        brokers
    }

    fn command(&self, line: &str) -> Command {
        let mut command = program();
        command.args(line.split_whitespace()).args(["--server", &self.servers, "--timeout", "60s"]);
        command
    }

    #[track_caller]
    fn run(&self, line: &str) -> Ended {
        self.feed(line, "")
    }

    #[track_caller]
    fn feed(&self, line: &str, input: &str) -> Ended {
        Running::spawn(self.command(line)).with_input(input.as_bytes())
    }

    /// Reads whole topics. `topics` may have several names, with spaces between them.
    #[track_caller]
    fn records(&self, topics: &str) -> Vec<Value> {
        let lines = self.run(&format!("consume {topics} -e -o json --isolation read_committed")).text();
        lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }
}
