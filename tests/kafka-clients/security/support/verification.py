"""A run of `flowstone verify` in which no operation may fail."""

import json
import signal

from harness import expect, expect_equal

# A second producer would have a delivery timeout of two seconds, which a busy machine can exceed by itself.
OPTIONS = ["--for", "1h", "--producers", "1", "--rate", "300", "-o", "json"]


def finish(run):
    """Ends the process of a run, checks its report, and returns the report."""
    run.expect_running()
    run.signal(signal.SIGINT)
    report = json.loads(run.finish())
    expect_equal((report["failed"], report["unknown"], report["anomalies"]), (0, 0, []), "failed, unknown, anomalies")
    expect(report["acknowledged"] > 0, f"nothing was acknowledged: {report}")
    return report
