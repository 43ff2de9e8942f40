"""A secured cluster of the last release is upgraded broker by broker, under Kafka clients."""

import contextlib

from checks._application import Application, earlier_program, feature_level
from harness import Context, check, expect, expect_equal, expect_in, wait_for
from harness.paths import FLOWSTONE

from .support.logins import Java, Librdkafka
from .support.secured import SecuredCluster

# A transaction is open during each restart.
RESTARTS = 4


@check("security/upgrade")
def upgrade(context: Context) -> str:
    cluster = SecuredCluster(context, 3, program=earlier_program())
    cluster.create_user("billing")
    cluster.create_user("guest")
    cluster.cli("role", "grant", "accounting", "billing")
    cluster.allow("Role:accounting", "produce", "consume", "--topic=*", "--group=*", "--transactional-id=*")
    applications = [
        Application(context, cluster, "java-4", Java(context, cluster).password("billing"), RESTARTS),
        Application(context, cluster, "confluent-kafka", Librdkafka(cluster).password("billing"), RESTARTS),
    ]
    level_before = feature_level(cluster)

    with contextlib.ExitStack() as feeding:
        for application in applications:
            feeding.enter_context(application.feeder)
        # The last step restarts a broker whose data is at the new feature level.
        for broker in [*cluster.brokers, cluster.broker(1)]:
            for application in applications:
                application.wait_for_records()
                application.begin()
            expect_equal(broker.process.stop(), 0, f"status of broker {broker.id}")
            for application in applications:
                application.wait_for_records()
            broker.program = FLOWSTONE
            broker.start()
            broker.wait_until_ready()
            cluster.wait_until_healthy()
            if all(it.program == FLOWSTONE for it in cluster.brokers):
                context.run([FLOWSTONE, *cluster.command("cluster", "upgrade", "finish")[1:]])
                wait_for("the next feature level", lambda: feature_level(cluster) > level_before)
            else:
                expect_equal(feature_level(cluster), level_before, "feature level of a mixed cluster")
            for application in applications:
                application.commit()
    records = sum(application.finish() for application in applications)

    guest = [FLOWSTONE, "consume", "java-4-events", "-e", "--ca", cluster.ca, "--server", cluster.servers]
    denied = context.start([*guest, *cluster.login("guest")])
    expect(denied.wait() != 0, "a user without permissions has read records")
    expect_in("User:guest", denied.errors())
    return f"feature level {level_before} to {feature_level(cluster)}, {records} records, each stored once"
