"""Measures NATS JetStream with its own `nats bench`. Both programs come from the Go module proxy."""

import re

from harness import expect, packages

SERVER = "github.com/nats-io/nats-server/v2@v2.15.4"
TOOL = "github.com/nats-io/natscli/nats@v0.5.1"
# Values of `sync_interval`: a flush before each answer, and the default.
FLUSHED, NOT_FLUSHED = "always", "2m"


def write(context, megabytes):
    output = _bench(context, NOT_FLUSHED, "async", "--clients", 4, "--msgs", megabytes * 1000)
    return {"MB/s": _number(r"aggregated stats: ([\d,]+) msgs/sec", output) / 1000}


def one_by_one(context, records, sync_interval):
    """Sends each record when the previous one is acknowledged. Returns latencies in microseconds."""
    output = _bench(context, sync_interval, "sync", "--clients", 1, "--msgs", records)
    return {name: _number(rf"{name.upper()}: ([\d,.]+)us", output) for name in ("p50", "p99")}


def start(context, data, sync_interval):
    """Starts a server with its data in the folder `data`. Returns its address and its process."""
    address, settings = f"127.0.0.1:{context.free_port()}", context.path("nats.conf")
    store = f'store_dir: "{data}", max_file_store: 60GB, sync_interval: {sync_interval}'
    settings.write_text(f"listen: {address}\njetstream {{ {store} }}\n")
    process = context.start([_install(SERVER, "nats-server"), "-c", settings])
    process.wait_for_text("Server is ready")
    return address, process


def _install(module, name):
    def build(context):
        packages.download(context, name, packages.go("install", module), env={"GOBIN": context.directory})

    return packages.cached(name, [module], build) / name


def _bench(context, sync_interval, mode, *options):
    address, _ = start(context, context.path("nats-data"), sync_interval)
    command = [_install(TOOL, "nats"), "--no-context", "--server", f"nats://{address}", "bench", "js", "pub", mode]
    command += ["load", "--create", "--storage", "file", "--maxbytes", "50GB", "--size", 1000, "--no-progress"]
    return context.run([*command, *options], timeout=600)


def _number(pattern, output):
    found = re.search(pattern, output)
    expect(found, f"`nats bench` printed nothing like {pattern!r}:\n{output[-2000:]}")
    return float(found[1].replace(",", ""))
