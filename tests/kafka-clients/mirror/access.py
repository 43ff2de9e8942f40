"""The copier brings the ACLs and quotas of Apache Kafka, and names what it cannot bring.

This Kafka's certificate names its host only in the CN.
"""

from pathlib import Path
from typing import Any

from harness import Context, check, expect, expect_equal, packages, wait_for
from mirror.support.copier import Mirror
from security.support.secured import Authority
from systems.support import apache_kafka, jvm
from systems.support.client import Client


@check("mirror/kafka-access", default=False)
def kafka_access(context: Context) -> None:
    authority = Authority(context)
    kafka, with_tls = start_kafka(context, authority)
    cluster, source = context.cluster(1), Client(context, kafka)
    admin = source.library.admin
    source.create_topic("orders")

    def acl(effect: str, user: str, topic: str, pattern: str = "LITERAL", host: str = "*") -> Any:
        kind, read = admin.ResourcePatternType[pattern], admin.AclOperation.READ
        return admin.AclBinding(
            admin.ResourceType.TOPIC, topic, kind, f"User:{user}", host, read, admin.AclPermissionType[effect]
        )

    shop = acl("ALLOW", "shop", "orders", "PREFIXED")
    limited = [acl("ALLOW", "ann", "*"), acl("DENY", "ann", "pay", host="office.example.com")]
    for created in source.admin.create_acls([shop, acl("DENY", "shop", "orders-eu"), *limited]).values():
        created.result()
    password = admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_256, 4096)
    user = admin.UserScramCredentialUpsertion("shop", password, b"pencil")
    source.admin.alter_user_scram_credentials([user])["shop"].result()
    for entity in (["--user", "shop"], ["--client", "app"]):
        arguments = ["--bootstrap-server", kafka, "--alter", "--add-config", "producer_byte_rate=1000000", *entity]
        jvm.start(context, "configs", jvm.kafka("kafka_2.13"), "kafka.admin.ConfigCommand", *arguments).finish()

    way = {"kafka": with_tls, "ca": authority.ca, "host_in_cn": True}
    mistakes: list[tuple[dict[str, Any], str]] = [
        ({"host_in_cn": False}, "set `host_in_cn = true` in `from`"),
        ({"ca": Authority(context).ca}, "is not signed by a trusted CA"),
    ]
    for mistake, message in mistakes:
        Mirror(context, way | mistake, cluster, name="mistaken").start().wait_for_text(message)

    copier = Mirror(context, way, cluster, access=["acls", "quotas"]).start()
    for text in (
        "create them at the destination: User:shop",
        "a denial that may limit them cannot be copied: allow User:ann read topic `*`",
    ):
        copier.wait_for_text(text)

    def copied() -> list[tuple[str, str, bool, bool]]:
        listed = cluster.json("acl", "list")
        return [(it["principal"], it["name"], it["prefix"], it["permission"] == "deny") for it in listed]

    denial = ("User:shop", "orders-eu", False, True)
    expect_equal(sorted(copied()), [("User:shop", "orders", True, False), denial], "the copied ACLs")
    quotas = {it["entity"]: it["bytes_in"] for it in cluster.json("quota", "list")}
    expect_equal(quotas, {"ClientId:app": 1_000_000, "User:shop": 1_000_000}, "the copied quotas")

    fields = (shop.restype, shop.name, shop.resource_pattern_type, shop.principal, shop.host, shop.operation)
    for deleted in source.admin.delete_acls([admin.AclBindingFilter(*fields, shop.permission_type)]).values():
        deleted.result()
    wait_for("the end of the revoked ACL", lambda: copied() == [denial])
    expect("cannot copy" not in copier.errors(), f"a list was refused:\n{copier.errors()}")


def start_kafka(context: Context, authority: Authority) -> tuple[str, str]:
    """Starts a broker with an authorizer, and returns its addresses without and with TLS."""
    plain, tls, controller = context.free_port(), context.free_port(), f"127.0.0.1:{context.free_port()}"
    settings = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": key_store(context, authority.ca),
        "controller.quorum.voters": f"1@{controller}",
        "listeners": f"PLAINTEXT://127.0.0.1:{plain},SSL://127.0.0.1:{tls},CONTROLLER://{controller}",
        "advertised.listeners": f"PLAINTEXT://127.0.0.1:{plain},SSL://localhost:{tls}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
    }
    apache_kafka.start(context, settings=settings)
    return f"127.0.0.1:{plain}", f"localhost:{tls}"


def key_store(context: Context, ca: Path) -> Path:
    """Returns a file with a key, and a certificate for the CN `localhost` without alternative names."""
    key, certificate, store = (context.path(f"kafka.{ending}") for ending in ("key", "crt", "pem"))
    options = ["-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost", "-addext", "basicConstraints=CA:FALSE"]
    files = ["-CA", ca, "-CAkey", ca.with_suffix(".key"), "-keyout", key, "-out", certificate]
    context.run([packages.tool("openssl"), "req", "-x509", *options, *files])
    store.write_text(key.read_text() + certificate.read_text())
    return store
