"""Kafka's command-line tools, from the jars in Maven Central."""

import itertools
import json
import shlex

from . import packages
from .clients import KAFKA, LOGGING
from .outcome import expect_in

CLASSES = {
    "acls": "org.apache.kafka.tools.AclCommand",
    "configs": "org.apache.kafka.tools.ConfigCommand",
    "console-consumer": "org.apache.kafka.tools.consumer.ConsoleConsumer",
    "console-producer": "org.apache.kafka.tools.ConsoleProducer",
    "console-share-consumer": "org.apache.kafka.tools.consumer.ConsoleShareConsumer",
    "consumer-groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "delete-records": "org.apache.kafka.tools.DeleteRecordsCommand",
    "get-offsets": "org.apache.kafka.tools.GetOffsetShell",
    "leader-election": "org.apache.kafka.tools.LeaderElectionCommand",
    "log-dirs": "org.apache.kafka.tools.LogDirsCommand",
    "reassign-partitions": "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
    "share-consumer-perf-test": "org.apache.kafka.tools.ShareConsumerPerformance",
    "share-groups": "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
    "topics": "org.apache.kafka.tools.TopicCommand",
    "transactions": "org.apache.kafka.tools.TransactionsCommand",
}


def class_path():
    kafka = (f"org.apache.kafka:kafka-tools:{KAFKA}", f"org.apache.kafka:kafka_2.13:{KAFKA}")
    return packages.maven(*LOGGING, *kafka)


def scripts():
    """Returns a directory with `kafka-topics.sh` and the other scripts, like `bin` of a Kafka distribution."""
    java = shlex.join(packages.java(class_path(), "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"))

    def build(context):
        for name, main in CLASSES.items():
            script = context.directory / f"kafka-{name}.sh"
            script.write_text(f'#!/bin/sh\nexec {java} {main} "$@"\n')
            script.chmod(0o755)

    return packages.cached("tools", [java, str(CLASSES)], build)


class Tools:
    """Runs the tools against `cluster`, or a new one. A command such as `topics --list` is split as a shell does."""

    def __init__(self, context, size=1, settings=None, cluster=None):
        self._context = context
        self._scripts = scripts()
        self.cluster = cluster or context.cluster(size, settings)

    def start(self, command, env=None):
        name, *arguments = shlex.split(command)
        script = self._scripts / f"kafka-{name}.sh"
        return self._context.start([script, "--bootstrap-server", self.cluster.bootstrap, *arguments], env=env)

    def run(self, command, input="", env=None):
        process = self.start(command, env)
        process.send(input)
        return process.finish()

    def refusal(self, command):
        """Runs a command that must fail, and returns all of its output."""
        process = self.start(command)
        if process.wait() == 0:
            raise process.failure("should have failed")
        return process.output() + process.errors()

    def table(self, command, *columns):
        """Runs a command that prints a table, and returns the named columns of its rows, sorted."""
        output = self.run(command)
        for column in columns:
            expect_in(column, output)
        lines = [line.split() for line in output.splitlines() if line.strip()]
        headings, *rows = itertools.dropwhile(lambda cells: columns[0] not in cells, lines)
        return sorted(" ".join(row[headings.index(column)] for column in columns) for row in rows)

    def json_file(self, content):
        """Writes an input file for a tool, and returns its name in the tool's working directory."""
        path = self._context.path("input.json")
        path.write_text(json.dumps(content))
        return path.name
