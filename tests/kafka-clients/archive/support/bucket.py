"""A real S3 server on loopback, and clusters that use it."""

import contextlib
import re
import shutil
import signal
from collections.abc import Iterator, Mapping

from harness import Context, Skipped, wait_for
from harness.cluster import Cluster
from harness.packages import tool
from harness.paths import REPOSITORY

SERVER = REPOSITORY / "tests/backup/s3"
# Options of curl that sign a request with the server's static keys.
SIGNED = [
    "--aws-sigv4",
    "aws:amz:us-east-1:s3",
    "-u",
    "test:test-secret",
    "-H",
    "x-amz-content-sha256: UNSIGNED-PAYLOAD",
]
INSTALL_SECONDS = 900


class Bucket:
    """A bucket of a server that ends with the check. The server creates only the bucket `flowstone`."""

    name = "flowstone"

    def __init__(self, context: Context) -> None:
        self._context = context
        self.curl = [tool("curl"), "--silent", "--show-error", "--fail", "--noproxy", "*", *SIGNED]
        installation = context.start([SERVER, "install"], name="s3-install")
        if installation.wait(INSTALL_SECONDS):
            raise Skipped((installation.output() + installation.errors()).strip())
        self._directory = context.path("s3")
        self._server = context.start([SERVER, "serve", self._directory], name="s3")
        self.endpoint: str = self._server.wait_until("its endpoint", self._server.lines)[0]

    def settings(self, endpoint: str | None = None) -> dict[str, object]:
        """Returns the keys with which a broker uses the bucket."""
        return {
            "archive.url": f"s3://{self.name}",
            "archive.endpoint": endpoint or self.endpoint,
            "archive.credentials": self._directory / "credentials",
        }

    def request(self, method: str, target: str, *options: str) -> str:
        """Sends a request that must succeed. `target` follows the bucket's name in the URL."""
        return self._context.run([*self.curl, "--request", method, *options, f"{self.endpoint}/{self.name}{target}"])

    def objects(self, cluster: Cluster, topic: str) -> list[str]:
        """Returns the keys of a topic's objects, by partition and offset."""
        folder = f"/objects/{cluster.json('topic', 'describe', topic)['topic_id']}/"
        return sorted(key for key in self.files() if folder in key)

    def files(self) -> dict[str, int]:
        """Returns the sizes of the first thousand files by their keys, as the server itself lists them."""
        listing = self.request("GET", "?list-type=2")
        return {
            key: int(size) for key, size in re.findall(r"<Key>(.*?)</Key>.*?<Size>(\d+)</Size>", listing, re.DOTALL)
        }

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Stops the server's process, so that all requests hang."""
        self._server.signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._server.signal(signal.SIGCONT)


def archiving(context: Context, size: int, keys: Mapping[str, object], *settings: str) -> Cluster:
    """Starts a cluster with these keys, enables its archive, and changes these settings of the cluster."""
    cluster = context.cluster(size, dict(keys))
    cluster.cli("archive", "enable")
    if settings:
        cluster.cli("cluster", "config", "set", *settings)
    return cluster


def lose_all_disks(cluster: Cluster) -> str:
    """Kills all brokers, and deletes their data. Returns the cluster's id."""
    cluster_id = cluster.json("cluster", "info")["cluster_id"]
    for broker in cluster.brokers:
        broker.kill()
    for broker in cluster.brokers:
        shutil.rmtree(broker.data)
    return cluster_id


def first_local_offset(cluster: Cluster, topic: str, partition: int = 0) -> int:
    """Returns the lowest offset for which a running broker has a segment's file."""
    topic_id = cluster.json("topic", "describe", topic)["topic_id"]
    folders = [broker.data / "topics" / topic_id / str(partition) for broker in cluster.brokers if broker.process]
    return min(int(file.name.split("-")[0]) for folder in folders for file in folder.glob("*.log"))


def wait_until_offloaded(cluster: Cluster, topic: str, below: int) -> None:
    wait_for(f"{topic} without segments below {below}", lambda: first_local_offset(cluster, topic) >= below, 300)
