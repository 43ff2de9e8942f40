"""Four hosts in Linux namespaces: `client`, and `brokers` named b1.example.com to b3.example.com.

Their network has no route to anything else. A namespace ends with its last process, so nothing is left to remove.
"""

import os
import shlex
from pathlib import Path

from harness import Failed, Skipped, packages
from harness.outcome import TIMEOUT
from harness.paths import FLOWSTONE

# RFC 5737 reserves this range for examples.
SUBNET = "192.0.2"
BROKERS = {f"b{id}.example.com": f"{SUBNET}.{id}" for id in (1, 2, 3)}


class Host:
    """Has its own network, /etc/hosts and /var/lib. Commands run in `home`, and find `flowstone` on the PATH."""

    def __init__(self, context, name, unshare):
        self._context = context
        self.name = name
        self.home = context.path(name)
        for directory in ("bin", "var-lib"):
            (self.home / directory).mkdir(parents=True)
        (self.home / "bin/flowstone").symlink_to(FLOWSTONE)
        names = BROKERS | {"localhost": "127.0.0.1"}
        (self.home / "hosts").write_text("".join(f"{address} {name}\n" for name, address in names.items()))
        self.socket = self.home / "var-lib/flowstone/admin.sock"

        script = 'mount --bind "$0/hosts" /etc/hosts; mount --bind "$0/var-lib" /var/lib; ip link set lo up; '
        # `cat` keeps the namespaces alive until the check ends.
        script += "echo ready; cat"
        command = [*unshare, "--mount", "--propagation=private", "--net", "sh", "-ec", script, self.home]
        holder = context.start(command, name="namespaces")
        holder.wait_until("the namespaces", lambda: "ready" in holder.lines())
        self.pid = holder.pid
        user = [] if os.geteuid() == 0 else ["--user", "--preserve-credentials"]
        self.enter = ["nsenter", f"--target={self.pid}", *user, "--mount", "--net"]

    def start(self, script, **variables):
        """Starts a shell script that ends at its first failing command."""
        variables |= {"HOME": self.home, "XDG_CONFIG_HOME": self.home / ".config"}
        variables["PATH"] = f"{self.home}/bin:{os.environ['PATH']}"
        script = f"cd {shlex.quote(str(self.home))}\n{script}"
        command = [*self.enter, "bash", "-euo", "pipefail", "-c", script]
        return self._context.start(command, name=self.name, env=variables)

    def run(self, script, **variables):
        """Runs a script that must succeed, and returns its stdout."""
        return self.start(script, **variables).finish()

    def refusal(self, script):
        """Runs a script that must fail, and returns its stderr."""
        process = self.start(script)
        if process.wait() == 0:
            raise process.failure("should have failed")
        return process.errors()

    def receive(self, sender, *names):
        """Copies files from the home of another host. Each file is replaced in one step."""
        for name in names:
            copy = self.home / f"{name}.new"
            copy.touch(0o600)
            copy.write_bytes((sender.home / name).read_bytes())
            copy.replace(self.home / name)

    def wait_until_healthy(self, broker):
        """Waits until the `broker` process of this host has opened its socket, and the cluster is healthy."""
        server = "--server unix:/var/lib/flowstone/admin.sock"
        broker.wait_until("the local socket", self.socket.exists)
        self.run(f"flowstone cluster health --wait {TIMEOUT - 10}s {server}")


class Network:
    def __init__(self, context):
        for name in ("unshare", "nsenter", "ip", "mount", "bash"):
            packages.tool(name)
        if any(Path("/var/lib") in path.resolve().parents for path in (FLOWSTONE, context.directory)):
            raise Skipped("the hosts have their own /var/lib, which would hide the program or the check's files")
        try:
            self.client = Host(context, "client", ["unshare"] + ([] if os.geteuid() == 0 else ["--map-root-user"]))
            self.client.run(f"ip link add lan up type bridge; ip address add {SUBNET}.100/24 dev lan")
        except Failed as failure:
            raise Skipped(f"cannot create network namespaces; this needs root or user namespaces: {failure}") from None
        self.brokers = [Host(context, name, [*self.client.enter, "unshare"]) for name in BROKERS]
        for number, host in enumerate(self.brokers):
            self.client.run(f"ip link add port{number} up master lan type veth peer name eth0 netns {host.pid}")
            host.run(f"ip address add {BROKERS[host.name]}/24 dev eth0; ip link set eth0 up")


def broker_file(id):
    """Returns the configuration of a broker of this network, without `[tls]` and `[security]`."""
    return f"""\
[node]
id = {id}
data_dir = "/var/lib/flowstone"
[listen]
client = "0.0.0.0:7070"
peer = "0.0.0.0:7071"
admin = "0.0.0.0:7072"
kafka = "0.0.0.0:9092"
[advertise]
client = "b{id}.example.com:7070"
peer = "b{id}.example.com:7071"
admin = "b{id}.example.com:7072"
kafka = "b{id}.example.com:9092"
[cluster]
seeds = {[f"{name}:7071" for name in BROKERS]}
internal_partitions = 3
[log]
format = "text"
"""


def tls_section(host):
    """Returns `[tls]` for the files that `flowstone cert` creates."""
    return f'[tls]\ncertificate = "{host.name}.crt"\nkey = "{host.name}.key"\nca = "ca.crt"\n'
