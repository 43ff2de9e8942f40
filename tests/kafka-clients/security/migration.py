"""A busy cluster on three hosts goes from open to enforced, and then gets a new CA. No operation fails.

A client cannot change its settings while it runs. So each run of `flowstone verify` starts before the last one ends.
"""

import json
import signal

from harness import check, expect, expect_equal, expect_in

from .support import verification
from .support.network import BROKERS, Network, broker_file, tls_section

SERVERS = "--server " + ",".join(f"{name}:7070" for name in BROKERS)
SOCKET = "export FLOWSTONE_SERVER=unix:/var/lib/flowstone/admin.sock"
BILLING = "--user billing --password-file billing.password"
INSECURE = "[security]\ninsecure = true\n"
OPTIONAL = 'clients = "optional"\npeers = "optional"\n'
# Number of records that every partition must get after each step.
PROGRESS = 20


class Migration:
    def __init__(self, context):
        network = Network(context)
        self.client, self.hosts = network.client, network.brokers
        self.brokers = {host: self._start_broker(host, INSECURE) for host in self.hosts}
        self.hosts[0].wait_until_healthy(self.brokers[self.hosts[0]])
        self.reports = []
        self._run = self._topic = None

    def administer(self, script):
        return self.hosts[0].run(f"{SOCKET}\n{script}")

    def replace_clients(self, topic, options):
        """Starts a run of `flowstone verify` on a new topic, and then ends the previous run."""
        previous = self._run
        self.administer(f"flowstone topic create {topic} -p 3")
        command = f"exec flowstone verify --topic {topic} {' '.join(verification.OPTIONS)} {SERVERS} {options}"
        self._run, self._topic = self.client.start(command), topic
        self.wait_for_records()
        if previous:
            self.reports.append(verification.finish(previous))

    def finish(self):
        self.reports.append(verification.finish(self._run))

    def restart(self, host, sections):
        expect_equal(self.brokers[host].stop(), 0, f"status of {host.name}")
        expect("panicked" not in self.brokers[host].errors(), f"{host.name} panicked")
        self.brokers[host] = self._start_broker(host, sections)
        host.wait_until_healthy(self.brokers[host])
        self.wait_for_records()

    def reload(self, host, *files):
        """Copies files to a broker, sends SIGHUP, and waits until the broker uses them."""
        broker = self.brokers[host]
        reloads = broker.errors().count("reloaded")
        host.receive(self.client, *files)
        broker.signal(signal.SIGHUP)
        broker.wait_until("the reload", lambda: broker.errors().count("reloaded") > reloads)
        self.wait_for_records()

    def wait_for_records(self):
        def ends():
            topic = json.loads(self.administer(f"flowstone topic describe {self._topic} -o json"))
            return [partition["high_watermark"] or 0 for partition in topic["partitions"]]

        goals = [end + PROGRESS for end in ends()]
        self._run.wait_until("more records", lambda: all(end >= goal for end, goal in zip(ends(), goals)))

    def _start_broker(self, host, sections):
        (host.home / "broker.toml").write_text(broker_file(self.hosts.index(host) + 1) + sections)
        return host.start("exec flowstone broker --config broker.toml")


@check("security/migration")
def migration(context):
    cluster = Migration(context)
    cluster.replace_clients("open", "")
    turn_security_on(cluster)
    replace_authority(cluster)
    cluster.finish()
    acknowledged = sum(report["acknowledged"] for report in cluster.reports)
    gap = max(report["longest_gap_ms"] for report in cluster.reports)
    return f"{acknowledged} records acknowledged, none failed, longest gap {gap} ms"


def create_certificates(client, directory):
    client.run(f"mkdir {directory}; cd {directory}; flowstone cert create-ca")
    client.run(f"cd {directory}; for host in {' '.join(BROKERS)}; do flowstone cert create-broker $host; done")


def turn_security_on(cluster):
    client = cluster.client
    create_certificates(client, "old")
    client.run("cp old/*.crt old/b?.*.key .")
    for host in cluster.hosts:
        host.receive(client, "ca.crt", f"{host.name}.crt", f"{host.name}.key")
        cluster.restart(host, INSECURE + tls_section(host) + OPTIONAL)

    cluster.administer("flowstone user create ops --role admin; flowstone user create billing >billing.password")
    client.receive(cluster.hosts[0], "billing.password")
    cluster.administer("flowstone cluster config set security.access=observe")
    cluster.replace_clients("enforced", f"--ca old/ca.crt {BILLING}")
    # These ACLs are the only permissions of `billing`.
    cluster.administer("flowstone acl suggest billing | sh -e")
    cluster.administer("flowstone cluster config set security.access=enforce")
    cluster.wait_for_records()
    expect_in("--user", client.refusal(f"flowstone consume open -e {SERVERS}"))
    expect_in("User:billing", client.refusal(f"flowstone consume open -e {SERVERS} --ca ca.crt {BILLING}"))

    for host in cluster.hosts:
        cluster.restart(host, tls_section(host))
    expect_in("--ca", client.refusal(f"flowstone whoami {SERVERS}"))


def replace_authority(cluster):
    client = cluster.client
    create_certificates(client, "new")
    client.run("cat old/ca.crt new/ca.crt | tee both.crt >ca.crt")
    for host in cluster.hosts:
        cluster.reload(host, "ca.crt")
    cluster.administer("flowstone acl allow billing produce consume --topic new-ca")
    cluster.replace_clients("new-ca", f"--ca both.crt {BILLING}")

    client.run("cp new/*.crt new/b?.*.key .")
    for host in cluster.hosts:
        cluster.reload(host, f"{host.name}.crt", f"{host.name}.key")
    for host in cluster.hosts:
        cluster.reload(host, "ca.crt")
    for name in BROKERS:
        client.run(f"flowstone whoami --server {name}:7070 --ca new/ca.crt {BILLING}")
    expect_in("certificate", client.refusal(f"flowstone whoami {SERVERS} --ca old/ca.crt {BILLING}"))
    # Open connections keep the old certificates. After a restart, brokers and clients must connect with the new ones.
    cluster.restart(cluster.hosts[1], tls_section(cluster.hosts[1]))
