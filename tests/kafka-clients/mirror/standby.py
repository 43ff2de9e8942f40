"""A standby is promoted under a transactional job, planned and forced. The sums are as `docs/operate/mirroring.md` says."""

import collections
import time

from archive.disaster import expect_balanced, transferred
from archive.support.clients import teller
from harness import Context, check, expect, expect_equal, expect_in, numbered
from harness.cluster import Cluster
from harness.driver import leave
from harness.process import Process
from mirror.support.copier import Mirror

REQUESTS = 50_000
# The job's aborted transactions write balances of about a million.
BALANCE_MAX = 500_000


def create_topics(primary: Cluster) -> None:
    """Creates the job's topics, and writes its requests."""
    primary.create_topic("requests")
    primary.create_topic("ledger", 3)
    primary.create_topic("balances", 1, {"cleanup.policy": "compact"})
    primary.cli("produce", "requests", "-k", " ", input="".join(f"{number} transfer\n" for number in range(REQUESTS)))


def start(context: Context) -> tuple[Cluster, Mirror, Process, Process]:
    """Returns the primary, its mirror, the copier and the job, once the mirror has some transfers."""
    primary, standby = context.cluster(1), context.cluster(3)
    create_topics(primary)
    mirror = Mirror(context, {"kafka": primary.bootstrap}, standby, groups=[".*"])
    copier, job = mirror.start(), teller(context, primary, "transfer", "topic=requests")
    job.wait_until("transfers", lambda: transferred(job) > 300)
    mirror.wait_until_synced(time.time())
    return primary, mirror, copier, job


def go_on(context: Context, standby: Cluster, beyond: int) -> int:
    """Runs the job at the standby until it is well past the request `beyond`, and returns the number of transfers."""
    job = teller(context, standby, "transfer", "topic=requests")
    job.wait_until("transfers at the standby", lambda: transferred(job) > beyond + 200)
    leave(job)
    return transferred(job)


def entries(cluster: Cluster) -> collections.Counter[int]:
    """Returns the number of ledger entries of each request. A transfer has two."""
    return collections.Counter(int(record["value"].split()[0]) for record in cluster.records("ledger"))


@check("mirror/planned-promotion", default=False)
def planned(context: Context) -> str:
    primary, mirror, _, job = start(context)
    standby = mirror.destination
    standby.leader("ledger").restart()
    early = mirror.start("--yes", command="promote")
    expect_equal(early.wait(), 1, "status of a promotion while the job runs")
    expect_in("not promoted", early.errors())

    job.expect_running()
    leave(job)
    primary.cli("topic", "freeze", "requests", "ledger", "balances")
    mirror.promote()
    expect_equal(expect_balanced(standby), transferred(job), "transfers at the promotion")
    total = go_on(context, standby, transferred(job))
    expect_equal(expect_balanced(standby), total, "transfers in the end")
    return f"{transferred(job)} transfers at the primary and {total - transferred(job)} at the standby, each once"


@check("mirror/forced-promotion", default=False)
def forced(context: Context) -> str:
    primary, mirror, copier, job = start(context)
    standby = mirror.destination
    promised = transferred(job)
    mirror.wait_until_synced(time.time())
    before_loss = transferred(job)
    job.wait_until("further transfers", lambda: transferred(job) > before_loss + 100)
    primary.broker(1).kill()
    job.kill()
    mirror.promote("--force")
    copier.kill()

    resumed, found = standby.committed("tellers")[0], entries(standby)
    expect(resumed >= promised, f"the group resumes at {resumed}, but was at {promised} before the recovery point")
    numbered.expect_same(
        (n for n in found.elements() if n < resumed), [*range(resumed)] * 2, "entries below the offset"
    )
    expect(max(found.values()) <= 2, "the ledger has entries of an aborted transaction")
    expect(all(abs(int(row["value"])) < BALANCE_MAX for row in standby.records("balances")), "an aborted balance")

    total = go_on(context, standby, max(found))
    found.update([*range(resumed, total)] * 2)
    numbered.expect_same(entries(standby).elements(), found.elements(), "entries after the job has resumed")
    repeated = sum(count > 2 for count in found.values())
    return f"the job had done {transferred(job)} transfers and resumed at {resumed}; {repeated} were done twice"
