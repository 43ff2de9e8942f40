"""The last release is one side of a mirror, which is promoted under a transactional job and then reversed."""

import time
from pathlib import Path

from archive.disaster import expect_balanced, transferred
from archive.support.clients import teller
from checks._application import earlier_program, feature_level
from harness import Context, check, expect_equal
from harness.cluster import Cluster
from harness.driver import leave
from harness.paths import FLOWSTONE
from harness.process import Process
from mirror.standby import create_topics, go_on
from mirror.support.copier import Mirror, expect_mirrored
from systems.support.client import Client

TOPICS = ("requests", "ledger", "balances")


@check("upgrade/mirror-from-earlier")
def from_earlier(context: Context) -> str:
    return switch_over_and_back(context, earlier_program(), FLOWSTONE, copier=FLOWSTONE)


@check("upgrade/mirror-to-earlier")
def to_earlier(context: Context) -> str:
    return switch_over_and_back(context, FLOWSTONE, earlier_program(), copier=FLOWSTONE)


@check("upgrade/mirror-with-earlier-copier")
def with_earlier_copier(context: Context) -> str:
    return switch_over_and_back(context, earlier_program(), FLOWSTONE, copier=earlier_program())


def switch_over_and_back(context: Context, at_primary: Path, at_standby: Path, copier: Path) -> str:
    primary, standby = (Cluster(context, 3, {}, relayed=False, program=it) for it in (at_primary, at_standby))
    context.clusters += [primary, standby]
    create_topics(primary)

    there = Mirror(context, {"kafka": primary.bootstrap}, standby, groups=[".*"])
    there.program = copier
    at_switch = switch(context, primary, there, beyond=0)

    back = Mirror(context, {"kafka": standby.bootstrap}, primary, name="back", groups=[".*"])
    back.program = copier
    back.start("--yes", command="reverse").finish()
    at_return = switch(context, standby, back, beyond=at_switch)

    total = go_on(context, primary, at_return)
    expect_equal(expect_balanced(primary), total, "transfers in the end")
    return f"feature level {feature_level(primary)} to {feature_level(standby)} and back, {total} transfers, each once"


def switch(context: Context, source: Cluster, mirror: Mirror, beyond: int) -> int:
    """Mirrors the job while a leader is killed on each side, and promotes. Returns the number of transfers."""
    copier, job = mirror.start(), teller(context, source, "transfer", "topic=requests")
    for cluster in (mirror.destination, source):
        wait_for_transfers(job, beyond)
        mirror.wait_until_synced(time.time())
        cluster.leader("ledger").restart()
        cluster.wait_until_healthy()
        beyond = transferred(job)
    wait_for_transfers(job, beyond)
    leave(job)
    copier.expect_running()
    source.cli("topic", "freeze", *TOPICS)
    mirror.promote()
    copier.kill()
    original, copy = Client(context, source.bootstrap), Client(context, mirror.destination.bootstrap)
    # Compaction may have removed other balances on each side.
    expect_mirrored(original, copy, "ledger")
    expect_equal(expect_balanced(mirror.destination), transferred(job), "transfers at the promotion")
    return transferred(job)


def wait_for_transfers(job: Process, beyond: int) -> None:
    job.wait_until("further transfers", lambda: transferred(job) > beyond + 100)
