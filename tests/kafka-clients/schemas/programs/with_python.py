"""Confluent's serializers for Python, and its Kafka client. `../support/programs.py` describes the requests."""

import json
import sys
from typing import Any

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition, schema_registry
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import json_format, message_factory
from shop import order_pb2

Json = dict[str, Any]

producers: dict[str, Producer] = {}


def registry(request: Json) -> SchemaRegistryClient:
    settings = {"url": request["url"]}
    if "login" in request:
        settings |= {"basic.auth.user.info": request["login"], "ssl.ca.location": request["ca"]}
    return SchemaRegistryClient(settings)


def message_class(request: Json) -> Any:
    return message_factory.GetMessageClass(order_pb2.DESCRIPTOR.pool.FindMessageTypeByName(request["message"]))


def write(request: Json) -> Json:
    client, value = registry(request), request["value"]
    settings: Json = {}
    if request.get("known") or request.get("latest"):
        settings |= {"auto.register.schemas": False, "use.latest.version": request.get("latest", False)}
    if request.get("header"):
        settings["schema.id.serializer"] = schema_registry.header_schema_id_serializer
    if "strategy" in request:
        settings["subject.name.strategy.type"] = request["strategy"]
    schema = Schema(request["schema"], request["format"], [SchemaReference(**one) for one in request["references"]])
    if request["format"] == "AVRO":
        serialize = AvroSerializer(client, schema, conf=settings)
    elif request["format"] == "JSON":
        serialize = JSONSerializer(schema, client, conf=settings)
    else:
        serialize = ProtobufSerializer(message_class(request), client, settings)
        value = json_format.ParseDict(value, message_class(request)())
    headers: list[tuple[str, bytes]] = []
    data = serialize(value, SerializationContext(request["topic"], MessageField.VALUE, headers))
    record = as_json(data, headers)
    return {"record": record, "value": read(request | {"record": record}, client)["value"]}


def read(request: Json, client: SchemaRegistryClient | None = None) -> Json:
    client = client or registry(request)
    data, headers = from_json(request["record"])
    context = SerializationContext(request["topic"], MessageField.VALUE, headers)
    settings = {"use.latest.version": request.get("latest", False)}
    if request["format"] == "AVRO":
        return {"value": AvroDeserializer(client, conf=settings)(data, context)}
    if request["format"] == "JSON":
        return {"value": JSONDeserializer(None, schema_registry_client=client, conf=settings)(data, context)}
    message = ProtobufDeserializer(message_class(request), settings, client)(data, context)
    return {"value": json_format.MessageToDict(message, preserving_proto_field_name=True)}


def register(request: Json) -> Json:
    return {"id": registry(request).register_schema(request["subject"], Schema(request["schema"], "AVRO"))}


def send(request: Json) -> Json:
    """Sends each record in a batch of its own. One producer serves all requests with the same settings."""
    key = json.dumps(request["kafka"])
    if key not in producers:
        producers[key] = Producer(request["kafka"])
    errors: list[KafkaError | None] = []
    for data, headers in map(from_json, request["records"]):
        producers[key].produce(request["topic"], data, headers=headers, on_delivery=lambda e, _: errors.append(e))
        producers[key].flush()
    return {"errors": [error and error.name() for error in errors]}


def fetch(request: Json) -> Json:
    consumer = Consumer(
        request["kafka"] | {"group.id": "readers", "enable.auto.commit": False, "fetch.wait.max.ms": 10}
    )
    consumer.assign([TopicPartition(request["topic"], 0, 0)])
    messages = consumer.consume(request["count"])
    consumer.close()
    return {"records": [as_json(message.value(), message.headers() or []) for message in messages]}


def as_json(data: bytes, headers: list[tuple[str, bytes]]) -> Json:
    return {"value": data.hex(), "headers": {name: value.hex() for name, value in headers}}


def from_json(record: Json) -> tuple[bytes, list[tuple[str, bytes]]]:
    return bytes.fromhex(record["value"]), [(name, bytes.fromhex(value)) for name, value in record["headers"].items()]


for line in sys.stdin:
    call = json.loads(line)
    try:
        answer = globals()[call["do"]](call)
    except Exception as failure:  # noqa: BLE001
        answer = {"error": f"{type(failure).__name__}: {failure}"}
    print(json.dumps(answer, default=bytes.decode), flush=True)
