"""Coordinators, committed offsets, and groups without members."""

from twin import Known, Twin, scenario

from .group_requests import (
    ANY_VERSION,
    Transaction,
    commit,
    delete,
    delete_offsets,
    describe,
    fetch,
    joining,
    leave,
    list_groups,
    missing_topic,
    subscribing,
)

ODD_NAME = Known("names in groups", "*error_code", flowstone="INVALID_GROUP_ID")
REPEATED = Known("repeated items", "*", flowstone="(missing)")
PENDING = Known("deleting a group", "DeleteGroups.results.error_code", "NONE", "COORDINATOR_LOAD_IN_PROGRESS")
OFFSETS = (0, 1, 2**63 - 1, -1, -2, -3, -1001, -(2**63))


@scenario()
def find_coordinator(twin: Twin) -> None:
    for version in twin.versions("FindCoordinator"):
        for key in (twin.name("a"), "", " ", "a\nb", "é" * 300):
            for key_type in (0, 1):
                twin.send("FindCoordinator", version, key=key, key_type=key_type, coordinator_keys=[key, "b", key])
        twin.send("FindCoordinator", version, key="a", coordinator_keys=[])
        for key_type in (2, 3, -1):
            twin.send("FindCoordinator", version, key="a", key_type=key_type, coordinator_keys=["a"])


@scenario()
def offsets_in_every_version(twin: Twin) -> None:
    topic, group = twin.topic(3), twin.name("g")
    for version in twin.versions("OffsetCommit"):
        for note in ("note", "", None):
            commit(twin, version, group, topic, {0: version, 2: 5}, note)
            fetch(twin, ANY_VERSION, group, topic)
    for version in twin.versions("OffsetFetch"):
        for name in (group, twin.name("unknown")):
            fetch(twin, version, name, topic, (2, 1, 0, 3, -1))
            fetch(twin, version, name, topic, ())
            fetch(twin, version, name, missing_topic(twin))
            if version >= 2:
                fetch(twin, version, name, None, require_stable=True)
    twin.send("OffsetFetch", (8, 99), groups=[{"group_id": it, "topics": None} for it in (group, twin.name("b"))])
    twin.send("OffsetFetch", (8, 99), groups=[])


@scenario()
def negative_offsets(twin: Twin) -> None:
    topic, group = twin.topic(2), twin.name("g")
    for offset in OFFSETS:
        commit(twin, ANY_VERSION, group, topic, {0: offset}, "note")
        fetch(twin, ANY_VERSION, group, topic)
        fetch(twin, (2, 99), group, None)
    for epoch in (-1, -2, 0, 2**31 - 1):
        partitions = [{"partition_index": 1, "committed_offset": -2, "committed_leader_epoch": epoch}]
        twin.send("OffsetCommit", (6, 9), group_id=group, topics=[{"name": topic.name, "partitions": partitions}])
        fetch(twin, (5, 99), group, topic)


@scenario()
def refused_commits(twin: Twin) -> None:
    topic, group = twin.topic(2), twin.name("g")
    for version in twin.versions("OffsetCommit"):
        commit(twin, version, group, topic, {0: 1, 2: 1, -1: 1})
        commit(twin, version, group, missing_topic(twin), {0: 1})
        commit(twin, version, group, topic, {})
        twin.send("OffsetCommit", version, group_id=group, topics=[])
        for note in ("x" * 4096, "x" * 4097, "é" * 4096, "😀" * 2049):
            commit(twin, version, group, topic, {1: 1}, note)
        for name in (group, twin.name("unknown")):
            for member, generation in (("a", 1), ("", 0)):
                sender = {"member_id": member, "generation_id_or_member_epoch": generation}
                commit(twin, version, name, topic, {0: 2, 7: 2}, **sender)
                fetch(twin, (9, 99), name, topic, member={"member_id": member, "member_epoch": generation})
        commit(twin, version, group, topic, {0: 3}, member_id="a", generation_id_or_member_epoch=-5)
    for name in ("", "a/b", "x" * 300):
        for api in ("OffsetCommit", "OffsetDelete"):
            twin.send(api, (0, 9), group_id=group, topics=[{"name": name, "partitions": [{"partition_index": 0}]}])
        twin.send("OffsetFetch", (1, 7), group_id=group, topics=[{"name": name, "partition_indexes": [0]}])


@scenario()
def group_without_members(twin: Twin) -> None:
    topic, group = twin.topic(2), twin.name("g")

    def look() -> None:
        for version in twin.versions("DescribeGroups"):
            describe(twin, group, version, include_authorized_operations=version % 2 == 1)
        for version in twin.versions("ConsumerGroupDescribe"):
            twin.send("ConsumerGroupDescribe", version, group_ids=[group])
        for version in twin.versions("ListGroups"):
            list_groups(twin, version)
        fetch(twin, (2, 99), group, None)

    look()
    describe(twin, group, 6, words="not found")
    delete_offsets(twin, group, topic)
    commit(twin, ANY_VERSION, group, topic, {0: 1, 1: 2})
    look()
    twin.send("ConsumerGroupDescribe", group_ids=[group], words="is not a consumer group")
    for names in (["Empty"], [" EMPTY "], ["Stable"], ["odd"], [""]):
        list_groups(twin, (4, 99), states_filter=names)
    for names in (["classic"], ["CLASSIC", "odd"], [" classic"], ["consumer"], ["share"]):
        list_groups(twin, (5, 99), types_filter=names)
    for partitions in ((0, 2, -1), (0,), ()):
        delete_offsets(twin, group, topic, partitions)
    delete_offsets(twin, group, missing_topic(twin))
    look()
    for version in twin.versions("DeleteGroups"):
        commit(twin, ANY_VERSION, group, topic, {0: 1})
        twin.send("DeleteGroups", version, groups_names=[group, twin.name("unknown"), group])
        twin.send("DeleteGroups", version, groups_names=[])
    look()


@scenario()
def empty_group_id(twin: Twin) -> None:
    topic = twin.topic(2)
    # An earlier run may have left the group.
    delete(twin, "", view=lambda it: it.clear())
    fetch(twin, ANY_VERSION, "", topic)
    describe(twin, "", 6)
    for version in twin.versions("OffsetCommit"):
        commit(twin, version, "", topic, {0: version})
    for version in twin.versions("OffsetFetch"):
        fetch(twin, version, "", topic)
    describe(twin, "")
    list_groups(twin)
    delete_offsets(twin, "", topic)
    twin.send("ConsumerGroupDescribe", group_ids=[""])
    twin.send("JoinGroup", **joining(""))
    twin.send("SyncGroup", group_id="", member_id="a", protocol_type="consumer", protocol_name="range")
    twin.send("Heartbeat", group_id="", member_id="a")
    leave(twin, ANY_VERSION, "", "a")
    twin.send("ConsumerGroupHeartbeat", **subscribing("", "a", [topic.name]))
    Transaction(twin, "", 5).commit_offsets(topic, {0: 1})
    for _ in range(2):
        delete(twin, "")


@scenario()
def odd_group_ids(twin: Twin) -> None:
    topic = twin.topic()
    for suffix in (" ", "é😀", 'a/"b\\*', "x" * 238, "x" * 239, "\n"):
        group = twin.name(suffix)
        known = [ODD_NAME] if len(group) > 249 or suffix == "\n" else []
        commit(twin, ANY_VERSION, group, topic, {0: 1}, known=known)
        fetch(twin, (2, 99), group, topic, known=known)
        describe(twin, group, known=known)
        delete(twin, group, known=known)


@scenario(known=[REPEATED])
def repeated_items(twin: Twin) -> None:
    topic, group = twin.topic(), twin.name("g")
    partitions = [{"partition_index": 0, "committed_offset": offset} for offset in (5, 3)]
    twin.send("OffsetCommit", (2, 9), group_id=group, topics=[{"name": topic.name, "partitions": partitions}])
    fetch(twin, ANY_VERSION, group, topic, (0, 0))
    twin.send("DescribeGroups", groups=[group, group])
    twin.send("ConsumerGroupDescribe", group_ids=[group, group])


@scenario()
def offsets_in_transactions(twin: Twin) -> None:
    topic = twin.topic(3)
    for version in twin.versions("TxnOffsetCommit"):
        group = twin.name(f"g{version}")
        commit(twin, ANY_VERSION, group, topic, {0: 1})
        for committed in (False, True):
            transaction = Transaction(twin, group, version)
            transaction.commit_offsets(topic, {0: twin.random.choice(OFFSETS), 1: -2, 3: 1}, "note")
            transaction.commit_offsets(topic, {2: 1}, "x" * 4097)
            transaction.commit_offsets(missing_topic(twin), {0: 1})
            if version >= 3:
                transaction.commit_offsets(topic, {2: 1}, member_id="a", generation_id_or_member_epoch=1)
            for require_stable in (False, True):
                fetch(twin, (7, 99), group, topic, (0, 1, 2), require_stable=require_stable)
                fetch(twin, (7, 99), group, None, require_stable=require_stable)
            transaction.end(committed)
            fetch(twin, (2, 99), group, None)
    unknown = Transaction(twin, twin.name("unknown"), 4)
    unknown.commit_offsets(topic, {0: 1}, member_id="a", generation_id_or_member_epoch=1)


@scenario()
def pending_offsets_that_are_replaced_or_deleted(twin: Twin) -> None:
    topic, group = twin.topic(3), twin.name("g")
    transaction = Transaction(twin, group, 4)
    transaction.commit_offsets(topic, {0: 1, 1: 1, 2: 1})
    describe(twin, group)
    commit(twin, ANY_VERSION, group, topic, {0: 2})
    delete_offsets(twin, group, topic, (1,))
    transaction.end(True)
    fetch(twin, (2, 99), group, None)
    transaction = Transaction(twin, group, 4)
    transaction.commit_offsets(topic, {0: 3})
    delete(twin, group, known=[PENDING], retry=())
    transaction.end(False)


@scenario()
def offsets_of_a_deleted_topic(twin: Twin) -> None:
    topic, group = twin.topic(), twin.name("g")
    commit(twin, ANY_VERSION, group, topic, {0: 1})
    twin.send("DeleteTopics", 5, topic_names=[topic.name], timeout_ms=30_000)
    fetch(twin, 7, group, None, until=lambda it: not it.topics)
    for version in twin.versions("OffsetFetch"):
        fetch(twin, version, group, topic)
    commit(twin, ANY_VERSION, group, topic, {0: 1})


@scenario()
def random_offsets(twin: Twin) -> None:
    topics, random = [twin.topic(3), twin.topic(1), missing_topic(twin)], twin.random
    for _ in range(60 if twin.is_short else 600):
        group, topic = twin.name(random.choice("abc")), random.choice(topics)
        partitions = random.sample(range(-1, 4), random.randrange(4))
        action = random.randrange(10)
        if action < 4:
            offsets = {index: random.choice(OFFSETS) for index in partitions}
            generation = {"generation_id_or_member_epoch": random.choice((-1, -1, -1, 0))}
            commit(twin, ANY_VERSION, group, topic, offsets, random.choice(("", "a", None)), **generation)
        elif action < 6:
            fetch(twin, ANY_VERSION, group, topic, partitions)
        elif action < 7:
            fetch(twin, (2, 99), group, None)
        elif action < 8:
            delete_offsets(twin, group, topic, partitions)
        elif action < 9:
            describe(twin, group)
        else:
            delete(twin, group)
