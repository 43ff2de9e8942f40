"""General tools work on secured ports: grpcurl logs in and is denied, and `openssl s_client` negotiates TLS."""

import base64
import json

from harness import check, expect, expect_equal, expect_in, packages

from .support.identity_provider import GROUP, IdentityProvider
from .support.secured import Authority, SecuredCluster


@check("security/grpcurl")
def grpcurl(context):
    program = packages.tool("grpcurl")
    authority = Authority(context)
    provider = IdentityProvider(context, authority)
    cluster = SecuredCluster(context, 3, provider.settings, authority)
    password = cluster.create_user("billing")

    def start(method, *options, request=None, broker=1):
        options += ("-d", json.dumps(request or {}), cluster.broker(broker).client, f"flowstone.v1.{method}")
        return context.start([program, "-cacert", cluster.ca, *options])

    def call(*arguments, **options):
        return json.loads(start(*arguments, **options).finish())

    def refusal(*arguments, **options):
        process = start(*arguments, **options)
        expect(process.wait() != 0, f"{arguments[0]} should have failed: {process.output()}")
        return process.errors()

    def bearer(token):
        return "-H", f"authorization: Bearer {token}"

    def plain(password):
        return {"mechanism": "PLAIN", "data": base64.b64encode(f"\0billing\0{password}".encode()).decode()}

    expect_in("PermissionDenied", refusal("Admin/ListTopics"))
    expect_in("Unauthenticated", refusal("Auth/Login", request=plain("wrong")))
    token = call("Auth/Login", request=plain(password))["token"]
    for broker in cluster.brokers:
        expect_equal(call("Auth/WhoAmI", *bearer(token), broker=broker.id)["principal"], "User:billing", "principal")
    denial = refusal("Admin/CreateTopic", *bearer(token), request={"name": "orders"})
    expect_in("PermissionDenied", denial)
    expect_in("flowstone acl allow billing create", denial)
    cluster.cli("user", "passwd", "billing")
    expect_in("Unauthenticated", refusal("Auth/WhoAmI", *bearer(token), broker=2))

    certificate, key = authority.client("billing")
    identity = call("Auth/WhoAmI", "-cert", certificate, "-key", key)
    expect_equal((identity["principal"], identity["method"]), ("User:billing", "certificate"), "identity")
    identity = call("Auth/WhoAmI", *bearer(provider.token("carol")))
    expect_equal((identity["principal"], identity["memberships"]), ("User:carol", [f"Group:{GROUP}"]), "identity")
    expect_in("Unauthenticated", refusal("Auth/WhoAmI", *bearer(provider.token("carol", aud="another-program"))))


@check("security/openssl")
def openssl(context):
    program = packages.tool("openssl")
    cluster = SecuredCluster(context)
    broker = cluster.broker(1)

    def connect(address, *options, input=""):
        verify = ["-CAfile", cluster.ca, "-verify_return_error", "-verify_ip", "127.0.0.1", "-x509_strict"]
        process = context.start([program, "s_client", "-connect", address, *verify, *options])
        process.send(input)
        process.wait()
        return process.output() + process.errors()

    as_broker = ["-cert", cluster.certificate, "-key", cluster.key]
    for address in (broker.client, broker.peer, broker.admin, broker.kafka):
        for option, version in (("-tls1_2", "TLSv1.2"), ("-tls1_3", "TLSv1.3")):
            shown = connect(address, option, *(as_broker if address == broker.peer else []))
            expect_in(f"New, {version}, Cipher is", shown)
            expect_in("Verification: OK", shown)
        # The alert shows that the broker refused, and not openssl itself.
        expect_in("SSL alert number", connect(address, "-tls1_1", "-cipher", "DEFAULT:@SECLEVEL=0"))
    expect_in("ALPN protocol: h2", connect(broker.client, "-alpn", "h2"))

    def status(path, *options):
        request = f"GET {path} HTTP/1.1\r\nHost: {broker.admin}\r\nConnection: close\r\n\r\n"
        return connect(broker.admin, "-quiet", *options, input=request).split()[1]

    certificate, key = cluster.authority.client("prometheus")
    prometheus = ["-cert", certificate, "-key", key]
    statuses = [status("/readyz"), status("/metrics"), status("/metrics", *prometheus)]
    expect_equal(statuses, ["200", "401", "403"], "statuses")
    cluster.cli("role", "grant", "viewer", "prometheus")
    expect_equal(status("/metrics", *prometheus), "200", "status for a viewer")
