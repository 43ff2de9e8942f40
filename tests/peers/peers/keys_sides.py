"""The servers of `run keys`, each with its keys loaded, and their measurements. Latencies are in microseconds."""

import json
import re
import statistics
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from harness import Context, expect, packages
from streams.postgres import Postgres

from . import flowstone, nats
from .turns import finish_writing, say

Figures = dict[str, float]

EVENT_BYTES = 200
HISTORY_EVENTS = 100
# Seconds after which the calls to NATS end early.
NATS_LIMIT = 4
TIMEOUT = 600


class Flowstone:
    """One broker. Each topic has one partition, as a stream of NATS has."""

    def __init__(self, context: Context, keys: int) -> None:
        self._context, self._keys = context, keys
        self._cluster = context.cluster(1)
        self.index_mib_max = 0.0
        with self._watching_memory():
            self.bench("write", keys)

    def bench(self, call: str, keys: int, *options: object, topic: str = "keys") -> Figures:
        """Runs `flowstone bench keys` on the first `keys` keys."""
        command = ["bench", "keys", call, "--topic", topic, "--keys", keys, "--size", EVENT_BYTES, "-o", "json"]
        report = json.loads(self._context.run(self._cluster.command(*command, *options), timeout=TIMEOUT))
        return _figures(report["records"], report["seconds"], report["latency_ms"]["p50"], report["latency_ms"]["p99"])

    def call(self, call: str, calls: int, clients: int = 1) -> Figures:
        return self.bench(call, self._keys, "--calls", calls, "--clients", clients)

    def get_from_cache(self, calls: int) -> Figures:
        """Reads the broker's files first, because some kernels evict idle pages although memory is free."""
        for path in self._cluster.brokers[0].data.glob("topics/**/*.*"):
            # A merge may have removed the file.
            with suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
                while file.read(1 << 20):
                    pass
        return self.call("get", calls)

    def memory_mib(self) -> float:
        return _anonymous_mib(self._cluster.brokers[0].process.pid)

    @contextmanager
    def _watching_memory(self) -> Iterator[None]:
        ended = threading.Event()

        def look() -> None:
            used = flowstone.metric(self._cluster.brokers[0].metrics(), "flowstone_key_index_memory_bytes")
            self.index_mib_max = max(self.index_mib_max, used / 2**20)

        def watch() -> None:
            while not ended.wait(0.1):
                look()

        thread = threading.Thread(target=watch)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()
        look()


class Nats:
    """One server with one stream. It is loaded without flushes, for `seconds` at most."""

    def __init__(self, context: Context, keys: int, seconds: float) -> None:
        self._context, self._data = context, context.path("nats-data")
        self._program = packages.go_build(Path(__file__).resolve().parent.parent / "nats-keys", ".")
        self._address, self._process = nats.start(context, self._data, nats.NOT_FLUSHED)
        self.keys = keys
        self.keys = int(self._run("write", "-limit", f"{seconds}s")["records"])

    def flush_each_write(self) -> None:
        self._process.stop(TIMEOUT)
        self._address, self._process = nats.start(self._context, self._data, nats.FLUSHED)

    def call(self, call: str, calls: int, clients: int = 1) -> Figures:
        report = self._run(call, "-calls", calls, "-clients", clients, "-limit", f"{NATS_LIMIT}s")
        return _figures(report["records"], report["seconds"], report["p50_ms"], report["p99_ms"])

    def memory_mib(self) -> float:
        return _anonymous_mib(self._process.pid)

    def _run(self, call: str, *options: object) -> Figures:
        command = [self._program, "-server", self._address, "-keys", self.keys, "-size", EVENT_BYTES, *options, call]
        return json.loads(self._context.run(command, name="nats-keys", timeout=TIMEOUT))


class PostgreSql:
    """One server with a table of events, whose primary key is the key and its version. `pgbench` is the client."""

    def __init__(self, context: Context, keys: int, history_keys: int) -> None:
        self._context, self._keys, self._history_keys = context, keys, history_keys
        # The default would keep most of the table out of the server's own cache.
        self._server = Postgres(context, ["--shared_buffers=1GB"])
        if self._server.data.stat().st_dev != context.directory.stat().st_dev:
            say(f"WARNING: PostgreSQL's data in {self._server.data} is on another file system; set $TMPDIR")
        self._version = HISTORY_EVENTS
        value = f"repeat('x', {EVENT_BYTES})"
        self._server.query(f"""
            CREATE TABLE events (key text, version bigint, value text);
            INSERT INTO events SELECT 'key-' || k, 0, {value} FROM generate_series(0, {keys - 1}) k;
            INSERT INTO events SELECT 'history-' || n % {history_keys}, n / {history_keys}, {value}
                FROM generate_series(0, {history_keys * HISTORY_EVENTS - 1}) n;
            ALTER TABLE events ADD PRIMARY KEY (key, version);
            VACUUM ANALYZE events;
            CHECKPOINT;
        """)
        finish_writing()

    def call(self, call: str, calls: int, clients: int = 1) -> Figures:
        select = "SELECT version, value FROM events WHERE key ="
        statement = {
            "get": f"{select} 'key-' || :key ORDER BY version DESC LIMIT 1;",
            "history": f"{select} 'history-' || :key ORDER BY version;",
            # Each insert has a new version. The primary key would refuse one that is taken.
            "append": f"\\set next :next + {clients}\n\\set version :next + :client_id\n"
            "INSERT INTO events VALUES ('key-' || :key, :version, :value);",
        }[call]
        script, log = self._context.path("script.sql"), self._context.path("latencies")
        keys = self._history_keys if call == "history" else self._keys
        script.write_text(f"\\set key random(0, {keys - 1})\n{statement}\n")
        options = ["--no-vacuum", "--protocol=prepared", f"--client={clients}", f"--jobs={min(clients, 2)}"]
        options += [f"--transactions={max(1, calls // clients)}", f"--file={script}", "--log", f"--log-prefix={log}"]
        options += [f"--define=next={self._version}", f"--define=value={'x' * EVENT_BYTES}"]
        self._version += calls + 2 * clients
        output = self._context.run([self._server.programs / "pgbench", *options, self._server.address], timeout=TIMEOUT)
        rate = re.search(r"tps = ([\d.]+)", output)
        expect(rate, f"`pgbench` printed no rate:\n{output}")
        lines = (line for file in log.parent.glob(f"{log.name}.*") for line in file.read_text().splitlines())
        percentiles = statistics.quantiles((int(line.split()[2]) for line in lines), n=100)
        return {"k/s": float(rate[1] if rate else 0) / 1000, "p50": percentiles[49], "p99": percentiles[98]}


def plain_writes(context: Context, megabytes: int, has_index: bool) -> Figures:
    """Writes records of 1000 bytes with distinct keys to eight partitions of a new broker."""
    options = ["--keys", megabytes * 1000, "--size", 1000, "--partitions", 8, "--batch-bytes", 1_000_000]
    options += ["--topic", "plain", "-c", f"flowstone.key.index={str(has_index).lower()}"]
    return flowstone.bench(context.cluster(1), "keys", "write", *options)


def _figures(records: float, seconds: float, p50_ms: float, p99_ms: float) -> Figures:
    return {"k/s": records / seconds / 1000, "p50": 1000 * p50_ms, "p99": 1000 * p99_ms}


def _anonymous_mib(pid: int) -> float:
    """Returns a process's resident memory, without the files that it maps."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(re.findall(r"RssAnon:\s*(\d+)", status)[0]) / 1024
