"""Starts the program of a client through the common command line."""

import signal

DEFAULTS = {"codec": "none", "group": "readers", "protocol": "classic", "isolation": "read_uncommitted"}


class Driver:
    def __init__(self, context, client, options):
        self._context = context
        self._command = client.install()
        self.client = client
        self.options = DEFAULTS | options

    def start(self, mode, cluster, topic, **options):
        options = self.options | options | {"bootstrap": cluster.bootstrap, "topic": topic}
        arguments = [f"{name}={value}" for name, value in options.items()]
        return self._context.start([*self._command, mode, *arguments], name=f"{self.client.name}-{mode}")


def leave(*members):
    """Makes `consume` processes leave their group and end."""
    for member in members:
        member.expect_running()
        member.signal(signal.SIGTERM)
    for member in members:
        member.finish()
