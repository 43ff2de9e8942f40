"""What all checks share: clusters, child processes, packages and waiting."""

from .context import Context
from .outcome import Failed, Skipped, expect, expect_equal, expect_in, wait_for
from .registry import check

__all__ = ["Context", "Failed", "Skipped", "check", "expect", "expect_equal", "expect_in", "wait_for"]
