"""The copier logs in at Apache Kafka in each way, and says what is wrong if it cannot."""

import base64
import json
import time
from typing import Any

from harness import Context, check, expect
from mirror.support.copier import Mirror, expect_mirrored
from security.support.secured import Authority
from systems.support import apache_kafka
from systems.support.client import Client

PASSWORD = "correct horse"


@check("mirror/kafka-logins", default=False)
def kafka_logins(context: Context) -> None:
    authority = Authority(context)
    kafka = start_kafka(context, authority)
    cluster = context.cluster(1)
    source, target = Client(context, kafka["PLAINTEXT"]), Client(context, cluster.bootstrap)
    admin = source.library.admin
    for mechanism in (admin.ScramMechanism.SCRAM_SHA_256, admin.ScramMechanism.SCRAM_SHA_512):
        user = admin.UserScramCredentialUpsertion(
            "copier", admin.ScramCredentialInfo(mechanism, 4096), PASSWORD.encode()
        )
        source.admin.alter_user_scram_credentials([user])["copier"].result()
    source.create_topic("orders")
    source.write("orders", [{"value": "first"}])

    right, wrong = context.path("right.password"), context.path("wrong.password")
    right.write_bytes(f"\ufeff{PASSWORD}\r\n".encode())
    wrong.write_text("pencil")
    certificate, key = authority.client("copier")
    valid, expired = context.path("valid.token"), context.path("expired.token")
    valid.write_text(unsigned_token(3600))
    expired.write_text(unsigned_token(-3600))
    with_tls = {"kafka": kafka["SASL_SSL"], "ca": authority.ca}
    login = {"user": "copier", "password_file": right}
    ways: dict[str, dict[str, Any]] = {
        "certificate": {"kafka": kafka["SSL"], "ca": authority.ca, "certificate": certificate, "key": key},
        "plain": with_tls | login | {"mechanism": "PLAIN"},
        "scram-256": with_tls | login,
        "token": with_tls | {"token_file": valid, "extensions": {"logicalCluster": "one"}},
        "scram-512": {"kafka": kafka["SASL_PLAINTEXT"], "mechanism": "SCRAM-SHA-512"} | login,
    }
    mirrors = [Mirror(context, way, cluster, name=name, prefix=f"{name}.") for name, way in ways.items()]
    copiers = [mirror.start() for mirror in mirrors]
    # The second round is later than the end of the first login.
    for value in ("second", "third"):
        source.write("orders", [{"value": value}])
        written = time.time()
        for mirror in mirrors:
            mirror.wait_until_synced(written)
    for name, copier in zip(ways, copiers):
        expect_mirrored(source, target, "orders", f"{name}.")
        expect("closed the connection" not in copier.errors(), f"{name} lost a connection:\n{copier.errors()}")
        copier.stop()

    mistakes: list[tuple[dict[str, Any], str]] = [
        (ways["scram-256"] | {"password_file": wrong}, "check `user`, `password_file` and `mechanism`"),
        (ways["plain"] | {"password_file": wrong}, "cannot log in as `copier`"),
        (with_tls | {"token_file": expired}, "invalid_token"),
        (with_tls, "if it needs a login"),
        ({"kafka": kafka["SASL_SSL"]} | login, "set `ca` or `tls = true`"),
        ({"kafka": kafka["PLAINTEXT"], "ca": authority.ca}, "check that this port uses TLS"),
        ({"kafka": kafka["PLAINTEXT"]} | login, "this port takes no login"),
        (with_tls | login | {"ca": Authority(context).ca}, "is not signed by a trusted CA"),
        ({"kafka": kafka["SSL"], "ca": authority.ca}, "certificate"),
    ]
    for way, message in mistakes:
        copier = Mirror(context, way, cluster, name="mistaken").start()
        copier.wait_for_text(message)
        copier.kill()


def unsigned_token(seconds_left: int) -> str:
    """Returns a JWT for Kafka's default validator, which takes no signatures."""
    parts = ({"alg": "none"}, {"sub": "copier", "exp": int(time.time()) + seconds_left})
    return "".join(base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") + "." for part in parts)


def start_kafka(context: Context, authority: Authority) -> dict[str, str]:
    """Starts a broker whose logins expire after three seconds, and returns its addresses by security protocol."""
    store = context.path("kafka.pem")
    store.write_text("".join(file.read_text() for file in reversed(authority.server("kafka"))))
    scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
    plain = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_copier="{PASSWORD}";'
    bearer = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required"
    bearer += ' unsecuredLoginStringClaim_sub="kafka";'
    modules = {"PLAIN": plain, "SCRAM-SHA-256": scram, "SCRAM-SHA-512": scram, "OAUTHBEARER": bearer}
    settings = {
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": store,
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": authority.ca,
        "listener.name.ssl.ssl.client.auth": "required",
        "sasl.enabled.mechanisms": ",".join(modules),
        "connections.max.reauth.ms": 3000,
    }
    for listener in ("sasl_ssl", "sasl_plaintext"):
        settings |= {f"listener.name.{listener}.{it.lower()}.sasl.jaas.config": text for it, text in modules.items()}
    return apache_kafka.start_with_listeners(context, ("SSL", "SASL_SSL", "SASL_PLAINTEXT"), settings)
