"""A MariaDB server on loopback that writes a binary log."""

import getpass

from harness import packages


class MariaDb:
    def __init__(self, context):
        self._context = context
        self.port = context.free_port()
        server, install, client = map(packages.tool, ("mariadbd", "mariadb-install-db", "mariadb"))
        data, socket = context.path("mariadb"), context.path("socket")
        options = ["--no-defaults", f"--datadir={data}", "--innodb-log-file-size=8M", "--skip-name-resolve"]
        context.run([install, *options, "--skip-test-db", f"--auth-root-socket-user={getpass.getuser()}"])
        options += [f"--user={getpass.getuser()}", f"--socket={socket}", f"--pid-file={data}/pid"]
        options += ["--bind-address=127.0.0.1", f"--port={self.port}"]
        options += ["--server-id=1", "--log-bin=binlog", "--binlog-format=ROW"]
        context.start([server, *options]).wait_for_text("ready for connections")
        self._client = [client, "--no-defaults", f"--socket={socket}"]

    def run(self, *statements):
        self._context.run(self._client, input=";\n".join(statements))
