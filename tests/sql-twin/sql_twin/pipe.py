"""Runs a query as a pipe, with default settings but for its grace."""

import json
import urllib.request

from harness import Context, expect_equal
from harness.cluster import Cluster
from harness.outcome import TIMEOUT

from .flink import GRACE


class Pipe:
    """A runner whose results go to the topic that has the pipe's name."""

    def __init__(self, context: Context, cluster: Cluster, name: str, text: str) -> None:
        file = context.path(f"{name}.toml")
        settings = {"name": name, "sql": text, "grace": f"{GRACE}s", "state_dir": str(context.path(f"{name}-state"))}
        lines = [f"{key} = {json.dumps(value)}" for key, value in settings.items()]
        file.write_text("\n".join([*lines, "[to]", f'topic = "{name}"']))
        self._metrics = f"127.0.0.1:{context.free_port()}"
        self.process = context.start(cluster.command("pipe", "run", file, "--metrics", self._metrics), name=name)

    def has_read_all(self) -> bool:
        try:
            with urllib.request.urlopen(f"http://{self._metrics}/metrics", timeout=TIMEOUT) as response:
                lines = response.read().decode().splitlines()
        except OSError:
            return False
        return any(line.startswith("flowstone_pipe_lag_offsets{") and line.endswith(" 0") for line in lines)

    def stop(self) -> None:
        self.process.expect_running()
        expect_equal(self.process.stop(), 0, f"the exit code of {self.process.name}")
