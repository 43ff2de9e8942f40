"""Kafka's own tools log in by every method, and administer users, ACLs and quotas."""

import re

from harness import check, expect, expect_equal, expect_in, tools
from harness.paths import FLOWSTONE
from systems.support import jvm

from .support.identity_provider import GROUP, IdentityProvider
from .support.logins import PASSWORD_MECHANISMS, Java
from .support.secured import Authority, SecuredCluster


def login(context, settings):
    """Returns the option that gives a tool these settings."""
    return f"--command-config {jvm.properties(context, 'login', settings).name}"


def prepare(context):
    """Returns a new cluster, its tools, the maker of settings, and the administrator's login."""
    tools.scripts()
    cluster = SecuredCluster(context)
    cluster.create_topic("orders")
    settings = Java(context, cluster)
    return cluster, tools.Tools(context, cluster=cluster), settings, login(context, settings.password("ops"))


@check("security/tools/logins")
def logins(context):
    tools.scripts()
    authority = Authority(context)
    provider = IdentityProvider(context, authority)
    cluster = SecuredCluster(context, 1, provider.settings, authority)
    cluster.create_topic("orders")
    cluster.create_user("billing")
    for principal in ("billing", f"Group:{GROUP}"):
        cluster.allow(principal, "produce", "--topic", "orders")
    kafka, settings = tools.Tools(context, cluster=cluster), Java(context, cluster)
    methods = {mechanism: settings.password("billing", mechanism=mechanism) for mechanism in PASSWORD_MECHANISMS}
    methods["certificate"] = settings.certificate(*authority.client("billing"))
    methods["OAUTHBEARER"] = settings.oidc(provider, "carol")

    env = {"JAVA_TOOL_OPTIONS": f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={provider.token_url}"}
    for name, method in methods.items():
        kafka.run(f"console-producer --topic orders --sync {login(context, method)}", f"{name}\n", env)
    expect_equal(cluster.values("orders"), list(methods), "records")
    wrong = login(context, settings.password("billing", "wrong"))
    expect_in("SaslAuthenticationException", kafka.refusal(f"topics --list {wrong}"))


@check("security/tools/users-and-quotas")
def users_and_quotas(context):
    cluster, kafka, _, ops = prepare(context)
    alice = f"configs {ops} --entity-type users --entity-name alice"

    def whoami():
        options = ["--server", cluster.servers, "--ca", cluster.ca, "--user", "alice"]
        return context.start([FLOWSTONE, "whoami", *options], env={"FLOWSTONE_PASSWORD": "wonderland"})

    keys = "SCRAM-SHA-256=[iterations=8192,password=wonderland],SCRAM-SHA-512=[password=wonderland]"
    kafka.run(f"{alice} --alter --add-config {keys}")
    expect_in("User:alice", whoami().finish())

    kafka.run(f"{alice} --alter --add-config producer_byte_rate=1000000")
    kafka.run(f"configs {ops} --entity-type ips --entity-default --alter --add-config connection_creation_rate=500")
    cluster.cli("quota", "set", "alice", "--out", "2MB")
    quotas = {row.pop("entity"): {key: row[key] for key in row if row[key]} for row in cluster.json("quota", "list")}
    expected = {"User:alice": {"bytes_in": 1000000, "bytes_out": 2000000}, "Ip:*": {"connection_rate": 500}}
    expect_equal(quotas, expected, "quotas")
    described = kafka.run(f"{alice} --describe")
    for part in ("SCRAM-SHA-256=iterations=8192", "SCRAM-SHA-512=iterations=4096", "consumer_byte_rate=2000000"):
        expect_in(part, described)

    kafka.run(f"{alice} --alter --delete-config SCRAM-SHA-256,SCRAM-SHA-512")
    expect_equal(whoami().wait(), 5, "status of a login without a password")


@check("security/tools/acls")
def acls(context):
    cluster, kafka, settings, ops = prepare(context)
    cluster.create_user("billing")
    billing = login(context, settings.password("billing"))
    grant = "--allow-principal User:billing --topic ord --resource-pattern-type prefixed --producer"

    expect_in("ClusterAuthorizationException", kafka.refusal(f"acls {billing} --add {grant}"))
    kafka.run(f"acls {ops} --add {grant}")
    kafka.run(f"console-producer --topic orders --sync {billing}", "allowed\n")
    cluster.cli("acl", "deny", "Role:interns", "read", "--topic", "orders", "--host", "192.0.2.7")
    listed = kafka.run(f"acls {ops} --list --topic orders --resource-pattern-type match")
    found = set(re.findall(r"principal=(\S+), host=(\S+), operation=(\w+), permissionType=(\w+)", listed))
    expected = {("User:billing", "*", operation, "ALLOW") for operation in ("WRITE", "DESCRIBE", "CREATE")}
    expect_equal(found, expected | {("Role:interns", "192.0.2.7", "READ", "DENY")}, "ACLs")

    kafka.run(f"acls {ops} --remove --force {grant}")
    expect("billing" not in cluster.cli("acl", "list"), "the ACLs of `billing` are still there")
    producer = kafka.start(f"console-producer --topic orders --sync {billing}")
    producer.send("denied\n")
    producer.wait_for_text("TopicAuthorizationException")
    expect_equal(cluster.values("orders"), ["allowed"], "records")
