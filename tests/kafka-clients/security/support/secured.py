"""A cluster on loopback that requires TLS and enforces permissions."""

from harness.cluster import Cluster
from harness.paths import FLOWSTONE


class Authority:
    """A CA of `flowstone cert`. Its methods return the paths of a new certificate and of its key."""

    def __init__(self, context):
        self._context = context
        self._directory = context.path("certificates")
        self._directory.mkdir()
        self.ca, _ = self._create("ca", "create-ca")

    def server(self, name):
        return self._create(name, "create-broker", "127.0.0.1", "localhost", "--name", name)

    def client(self, name):
        return self._create(name, "create-client", name)

    def _create(self, stem, *arguments):
        self._context.run([FLOWSTONE, "cert", *arguments], cwd=self._directory)
        return self._directory / f"{stem}.crt", self._directory / f"{stem}.key"


class SecuredCluster(Cluster):
    """`cli` and `json` run as the administrator `ops`. Clients may log in with a certificate of `authority`."""

    def __init__(self, context, size=1, settings=None, authority=None, program=FLOWSTONE):
        self.authority = authority or Authority(context)
        self.ca = self.authority.ca
        self.certificate, self.key = self.authority.server("broker")
        tls = {"tls.certificate": self.certificate, "tls.key": self.key, "tls.ca": self.ca, "tls.client_ca": self.ca}
        settings = tls | (settings or {})
        super().__init__(context, size, settings, relayed=False, options=["--ca", self.ca], program=program)
        context.clusters.append(self)
        self._password_files = {}
        self.create_user("ops", "--role", "admin")
        self.cli("cluster", "config", "set", "security.access=enforce")
        self.options += self.login("ops")

    def create_user(self, name, *options):
        """Creates a user through the local socket, and returns the generated password."""
        socket = f"unix:{self.broker(1).data}/admin.sock"
        file = self._password_files[name] = self._context.path(f"{name}.password")
        file.write_text(self._context.run([self.program, "user", "create", name, *options, "--server", socket]))
        return self.password(name)

    def password(self, name):
        return self._password_files[name].read_text().strip()

    def login(self, name):
        """Returns the options with which `flowstone` logs in as a user."""
        return ["--user", name, "--password-file", self._password_files[name]]

    def allow(self, principal, *arguments):
        self.cli("acl", "allow", principal, *arguments)

    def values(self, topic):
        return [record["value"] for record in self.records(topic)]
