"""`BOOTSTRAP NAME JOB...`: creates a topic with the jobs in one batch, and lets the share group NAME begin at them."""

import sys

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType

bootstrap, name, *jobs = sys.argv[1:]
admin = AdminClient({"bootstrap.servers": bootstrap})
admin.create_topics([NewTopic(name, 1, 1)])[name].result()
earliest = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
group = ConfigResource(ResourceType.GROUP, name, incremental_configs=[earliest])
admin.incremental_alter_configs([group])[group].result()
producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 10_000})
producer.list_topics(name)
for job in jobs:
    producer.produce(name, job)
sys.exit(producer.flush(60))
