"""The common command line with aiokafka."""

import asyncio
import contextlib
import functools
import logging
import os
import sys
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition  # type: ignore[import-not-found]
from aiokafka.errors import KafkaTimeoutError  # type: ignore[import-not-found]

from cli import HEADERS, RECORDS_PER_TRANSACTION, main, options, report, stopped

FIRST_PARTITION = TopicPartition(options.topic, 0)


def mode(function: Callable[[], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    """Turns a coroutine function into a mode of the same name."""
    return functools.wraps(function)(lambda: asyncio.run(function()))


async def input_lines() -> AsyncIterator[bytes]:
    """Reads stdin without blocking the client's tasks."""
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    async for line in reader:
        yield line.strip()


def new_member(**settings: Any) -> AIOKafkaConsumer:
    return AIOKafkaConsumer(
        options.topic,
        bootstrap_servers=options.bootstrap,
        group_id=options.group,
        isolation_level=options.isolation,
        auto_offset_reset="earliest",
        heartbeat_interval_ms=500,
        **settings,
    )


async def show_next(consumer: AIOKafkaConsumer) -> None:
    for records in (await consumer.getmany(timeout_ms=200)).values():
        for record in records:
            report("record", record.partition, record.offset, record.key, record.value)


@mode
async def produce() -> None:
    def delivered(key: bytes, sent: asyncio.Future[Any]) -> None:
        if error := sent.exception():
            print(f"record {key!r} failed: {error!r}", file=sys.stderr, flush=True)
            # The event loop would only log an exception.
            os._exit(1)
        report("sent", sent.result().partition, sent.result().offset, key)

    codec = None if options.codec == "none" else options.codec
    producer = AIOKafkaProducer(bootstrap_servers=options.bootstrap, compression_type=codec, enable_idempotence=True)
    async with producer:
        async for line in input_lines():
            key, value = line.split()
            sent = None
            while sent is None:
                # The error means that the partition's batch stayed full, so the record was not queued.
                with contextlib.suppress(KafkaTimeoutError):
                    sent = await producer.send(options.topic, value, key, headers=HEADERS)
            sent.add_done_callback(functools.partial(delivered, key))


@mode
async def consume() -> None:
    async with new_member(auto_commit_interval_ms=200) as consumer:
        while not stopped.is_set():
            await show_next(consumer)


@mode
async def read() -> None:
    settings = {"isolation_level": options.isolation, "auto_offset_reset": "earliest"}
    async with AIOKafkaConsumer(bootstrap_servers=options.bootstrap, **settings) as consumer:
        consumer.assign([FIRST_PARTITION])
        end = (await consumer.end_offsets([FIRST_PARTITION]))[FIRST_PARTITION]
        while await consumer.position(FIRST_PARTITION) < end:
            await show_next(consumer)


@mode
async def copy() -> None:
    producer = AIOKafkaProducer(bootstrap_servers=options.bootstrap, transactional_id=options.id)
    async with producer, new_member(enable_auto_commit=False) as consumer:
        records: list[Any] = []
        async for command in input_lines():
            if command == b"begin":
                while len(records) < RECORDS_PER_TRANSACTION:
                    records.append(await consumer.getone())
                await producer.begin_transaction()
                await asyncio.gather(*[await producer.send(options.to, each.value, each.key) for each in records])
                await producer.send_offsets_to_transaction({FIRST_PARTITION: records[-1].offset + 1}, options.group)
            elif command == b"commit":
                await producer.commit_transaction()
                records.clear()
            else:
                await producer.abort_transaction()
            report("done")


logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
main(produce, consume, read, copy)
