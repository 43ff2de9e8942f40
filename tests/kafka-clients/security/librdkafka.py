"""confluent-kafka logs in by every method, gets Kafka's errors, and follows changes of users and ACLs."""

import json
import time

from harness import check, clients, expect_equal, wait_for

from .support.identity_provider import GROUP, IdentityProvider
from .support.logins import PASSWORD_MECHANISMS, Librdkafka
from .support.secured import Authority, SecuredCluster

REFUSED = "SASL authentication error"


class Program:
    """A process of `with_login.py`."""

    def __init__(self, context, cluster, login):
        command = clients.python(clients.CONFLUENT_KAFKA, clients.PROGRAMS / "python/with_login.py")
        settings = json.dumps(login | {"bootstrap.servers": cluster.bootstrap})
        self.process = context.start([*command, settings], name="confluent-kafka")
        self._calls = []

    def begin(self, call):
        self._calls.append(call)
        self.process.send(f"{call}\n")

    def expect_result(self, result):
        what = f"the result of `{self._calls[-1]}`"
        self.process.wait_until(what, lambda: len(self.process.lines()) == len(self._calls))
        expect_equal(self.process.lines()[-1], result, what)

    def expect(self, call, result="ok"):
        self.begin(call)
        self.expect_result(result)


def cluster_with_provider(context, size):
    authority = Authority(context)
    provider = IdentityProvider(context, authority)
    cluster = SecuredCluster(context, size, provider.settings, authority)
    cluster.create_topic("orders")
    cluster.create_user("billing")
    return cluster, provider


@check("security/confluent-kafka/logins")
def logins(context):
    cluster, provider = cluster_with_provider(context, 3)
    # `carol` exists only at the identity provider. Her group has a role, and the role has the permissions.
    cluster.cli("role", "grant", "accounting", "billing", f"Group:{GROUP}")
    cluster.allow("Role:accounting", "produce", "consume", "--topic=orders", "--group=*", "--transactional-id=*")
    settings = Librdkafka(cluster)
    methods = {mechanism: settings.password("billing", mechanism=mechanism) for mechanism in PASSWORD_MECHANISMS}
    methods["certificate"] = settings.certificate(*cluster.authority.client("billing"))
    methods["OAUTHBEARER"] = settings.oidc(provider, "carol")

    # All are one group, so each method must continue at the offset that the one before it has committed.
    for name, login in methods.items():
        program = Program(context, cluster, login)
        program.expect(f"transact {name} orders {name}")
        program.expect("receive readers orders", name)
        program.expect("leave readers orders")
        program.process.kill()


@check("security/confluent-kafka/denials")
def denials(context):
    cluster, provider = cluster_with_provider(context, 1)
    settings = Librdkafka(cluster)
    cluster.allow("billing", "describe", "--topic", "orders")
    cluster.allow("billing", "read", "--group", "billing")
    billing = Program(context, cluster, settings.password("billing"))

    for call in ("send orders denied", "receive billing orders", "create new", "delete orders"):
        billing.expect(call, "TOPIC_AUTHORIZATION_FAILED")
    billing.expect("receive payroll orders", "GROUP_AUTHORIZATION_FAILED")
    billing.expect("transact payroll orders denied", "TRANSACTIONAL_ID_AUTHORIZATION_FAILED")

    for claims in ({"aud": "another-program"}, {"iss": "https://127.0.0.1"}, {"exp": int(time.time()) - 3600}):
        login = {"security.protocol": "SASL_SSL", "sasl.mechanism": "OAUTHBEARER"}
        login["token"] = provider.token("ops", **claims)
        program = Program(context, cluster, settings.anonymous() | login)
        program.begin("send orders refused")
        program.process.wait_for_text(REFUSED)
        program.process.kill()
    expect_equal(cluster.values("orders"), [], "records")

    def audited():
        denial = {"principal": "User:billing", "operation": "Write", "resource": "topic orders", "result": "denied"}
        return any(denial.items() <= json.loads(event).items() for event in cluster.values("__audit"))

    wait_for("the denial in `__audit`", audited)


@check("security/confluent-kafka/revocation")
def revocation(context):
    cluster, provider = cluster_with_provider(context, 1)
    settings = Librdkafka(cluster)
    cluster.allow("User:*", "produce", "consume", "--topic", "orders", "--group", "billing")
    billing = Program(context, cluster, settings.password("billing"))
    billing.expect("send orders first")
    billing.expect("receive billing orders", "first")

    # Changes apply to connections that are open.
    cluster.cli("acl", "deny", "billing", "write", "--topic", "orders")
    billing.expect("send orders denied", "TOPIC_AUTHORIZATION_FAILED")
    billing.begin("receive billing orders")
    cluster.cli("user", "disable", "billing")
    billing.process.wait_for_text(REFUSED)
    cluster.cli("produce", "orders", input="second\n")
    expect_equal(len(billing.process.lines()), 3, "results while the user is disabled")
    cluster.cli("user", "enable", "billing")
    billing.expect_result("second")

    # A client that renews its tokens keeps working after its first token has expired.
    provider.lifetime = 5
    carol = Program(context, cluster, settings.oidc(provider, "carol"))
    carol.expect("send orders with-first-token")
    end = time.monotonic() + 2 * provider.lifetime
    while time.monotonic() < end:
        carol.expect("send orders with-later-token")
