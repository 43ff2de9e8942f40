"""Measures what permissions and TLS cost, with `flowstone bench` and one broker. The variants run in turns.

Topics are not flushed before the acknowledgement, because waiting for the disk would hide the cost.
"""

import collections
import json
import os
import statistics

from harness import check, expect_equal
from harness.paths import FLOWSTONE

from .support.secured import SecuredCluster

PAIRS = int(os.environ.get("PAIRS", 5))
# Length of one measurement. A first, short run finds the number of records that takes this long.
SECONDS = 1.5
# Each comparison has a base and a variant.
COMPARISONS = [("open", "enforced"), ("enforced", "enforced with TLS")]
OTHER_ACLS = 1000


def spread(values):
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


class Bench:
    def __init__(self, context):
        self._context = context
        self._cluster = cluster = SecuredCluster(context, 1, {"tls.clients": "optional"})
        cluster.create_user("bench")
        cluster.allow("bench", "produce", "consume", "describe-configs", "--topic", "bench-*")
        cluster.allow("bench", "read", *(f"--topic=other-{number}" for number in range(OTHER_ACLS)))
        login = cluster.login("bench")
        self._options = {"open": [], "enforced": login, "enforced with TLS": [*login, "--ca", cluster.ca]}
        self._records = {"small": 100_000, "large": 20_000, "single": 300}
        for topic, report in self._run("open").items():
            if topic in self._records:
                self._records[topic] = max(100, int(report["records_per_second"] * SECONDS))

    def measure(self, variant):
        reports = self._run(variant)
        return {
            "in, 100 bytes, thousand records/s": reports["small"]["records_per_second"] / 1000,
            "in, 1000 bytes, MB/s": reports["large"]["mb_per_second"],
            "out, 1000 bytes, MB/s": reports["read"]["mb_per_second"],
            "end to end, p50 ms": reports["single"]["latency_ms"]["p50"],
            "end to end, p99 ms": reports["single"]["latency_ms"]["p99"],
        }

    def _run(self, variant):
        cluster = self._cluster
        cluster.cli("cluster", "config", "set", f"security.access={'open' if variant == 'open' else 'enforce'}")
        for topic in self._records:
            cluster.create_topic(f"bench-{topic}", config={"flowstone.flush": "relaxed"})

        def bench(kind, topic, size):
            options = ["--topic", f"bench-{topic}", "--records", self._records[topic], "--size", size, "-o", "json"]
            options += ["--server", cluster.servers, *self._options[variant]]
            report = json.loads(self._context.run([FLOWSTONE, "bench", kind, *options]))
            expect_equal(report["errors"], 0, f"errors of `bench {kind}`")
            return report

        reports = {"single": bench("e2e", "single", 100), "small": bench("produce", "small", 100)}
        reports |= {"large": bench("produce", "large", 1000), "read": bench("consume", "large", 1000)}
        cluster.cli("topic", "delete", "bench-.*", "--yes", "--now")
        # Otherwise the next variant would share the disk with what this one has not flushed.
        os.sync()
        return reports


@check("security/cost", default=False)
def cost(context):
    bench = Bench(context)
    variants = ["open", "enforced", "enforced with TLS"]
    rows = collections.defaultdict(list)
    for _ in range(PAIRS):
        figures = {variant: bench.measure(variant) for variant in variants}
        # No variant always runs first.
        variants.reverse()
        for base, variant in COMPARISONS:
            for name, value in figures[variant].items():
                rows[base, variant, name].append((figures[base][name], value, value / figures[base][name]))
    lines = []
    for (base, variant, name), pairs in rows.items():
        before, after, ratio = map(spread, zip(*pairs))
        lines.append(f"{name}: {base} {before}, {variant} {after}, ratio {ratio}")
    return "\n".join(lines)
