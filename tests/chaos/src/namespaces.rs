//! Runs processes in Linux network namespaces, so that tests can drop packets in one direction while the other keeps
//! working.

use crate::failure::{Failure, Outcome};
use std::ffi::OsStr;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

/// Number of [`Namespaces`] that this process has created. It makes their names unique.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// Network namespaces that are connected by a virtual switch: one for each broker, and one for all clients. Creating
/// them needs root. Dropping this value removes them. The network of the machine itself does not change.
#[derive(Debug)]
pub struct Namespaces {
    /// Name of the network namespace that holds the virtual switch and the clients. The brokers' namespaces have this
    /// name with the suffix `-1`, `-2` and so on.
    name: String,
    brokers: u8,
}

impl Namespaces {
    /// Creates the namespaces for brokers 1 to `brokers`, and for clients.
    ///
    /// # Errors
    /// The process does not run as root, or the program `ip` is missing.
    pub fn new(brokers: u8) -> Outcome<Namespaces> {
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("fs{}-{count}", std::process::id());
        ip(&["netns", "add", &name])?;
        // If a later step fails, dropping this value removes everything.
        let namespaces = Namespaces { name, brokers };
        namespaces.wire()?;
        Ok(namespaces)
    }

    fn wire(&self) -> Outcome {
        let switch = self.name.as_str();
        ip(&["-n", switch, "link", "set", "lo", "up"])?;
        ip(&["-n", switch, "link", "add", "switch", "type", "bridge"])?;
        ip(&["-n", switch, "addr", "add", "10.213.0.254/24", "dev", "switch"])?;
        ip(&["-n", switch, "link", "set", "switch", "up"])?;
        for broker in 1..=self.brokers {
            let (name, port) = (self.of(broker), format!("port{broker}"));
            ip(&["netns", "add", &name])?;
            ip(&["-n", &name, "link", "set", "lo", "up"])?;
            ip(&["-n", switch, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &name])?;
            ip(&["-n", switch, "link", "set", &port, "master", "switch", "up"])?;
            ip(&["-n", &name, "addr", "add", &format!("{}/24", self.address(broker)), "dev", "eth0"])?;
            ip(&["-n", &name, "link", "set", "eth0", "up"])?;
        }
        Ok(())
    }

    fn of(&self, broker: u8) -> String {
        format!("{}-{broker}", self.name)
    }

    /// Returns the IP address of a broker.
    pub fn address(&self, broker: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 213, 0, broker)
    }

    /// Builds a command that runs `program` in this broker's namespace. The wrapper `ip netns exec` does not fork, so
    /// the child's process id is that of `program`.
    pub fn broker(&self, broker: u8, program: impl AsRef<OsStr>) -> Command {
        within(&self.of(broker), program)
    }

    /// Returns a command that runs `program` in the namespace of the clients.
    pub fn client(&self, program: impl AsRef<OsStr>) -> Command {
        within(&self.name, program)
    }

    /// Drops all packets from one broker to another. Packets in the opposite direction still arrive.
    ///
    /// # Errors
    /// Fails if packets in this direction are already being dropped.
    pub fn cut_one_way(&self, from: u8, to: u8) -> Outcome {
        let to = format!("{}/32", self.address(to));
        ip(&["-n", &self.of(from), "route", "add", "blackhole", &to])
    }

    /// Lets packets from one broker to another arrive again.
    ///
    /// # Errors
    /// Fails if packets in this direction are not currently being dropped.
    pub fn mend(&self, from: u8, to: u8) -> Outcome {
        let to = format!("{}/32", self.address(to));
        ip(&["-n", &self.of(from), "route", "del", "blackhole", &to])
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for broker in 1..=self.brokers {
            let _ = ip(&["netns", "del", &self.of(broker)]);
        }
        let _ = ip(&["netns", "del", &self.name]);
    }
}

fn within(namespace: &str, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", namespace]).arg(program).env_remove("FLOWSTONE_SERVER");
    command
}

fn ip(arguments: &[&str]) -> Outcome {
    let told = || format!("ip {}", arguments.join(" "));
    let output = Command::new("ip").args(arguments).stdin(Stdio::null()).output().map_err(Failure::of(told()))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(Failure::new(format!("{}: {}", told(), String::from_utf8_lossy(&output.stderr).trim())))
    }
}
