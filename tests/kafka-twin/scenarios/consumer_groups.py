"""Groups whose partitions the broker assigns (KIP-848): `ConsumerGroupHeartbeat` and `ConsumerGroupDescribe`."""

from typing import Any

from twin import Known, Pair, Struct, Topic, Twin, each, scenario
from twin.client import PATIENCE
from twin.connection import repeat
from twin.values import for_side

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
    subscribing,
)

API = "ConsumerGroupHeartbeat"
EPOCHS = ("member_epoch", "group_epoch", "assignment_epoch")
MEMBERS = "members of KIP-848"
OLD_EPOCH = Known(MEMBERS, "*error_code", flowstone="NONE")
JOINS_AGAIN = Known(MEMBERS, f"{API}.error_code", "UNRELEASED_INSTANCE_ID", "NONE")
KEEPS_RACK = Known(MEMBERS, "ConsumerGroupDescribe.groups.members.rack_id")
NOT_OWNED = Known("commits", "OffsetCommit.topics.partitions.error_code", "NONE", "STALE_MEMBER_EPOCH")
SHOWN_AS_CLASSIC = Known("group protocols", "DescribeGroups.groups.error_code", "GROUP_ID_NOT_FOUND", "NONE")
DROPPED_NAME = Known("names in groups", "ConsumerGroupDescribe.groups.members.subscribed_topic_names")
LONG_NAME = Known("names in groups", f"{API}.error_code", "NONE", "INVALID_REQUEST")
MORE_SYNTAX = Known("patterns", f"{API}.error_code", "INVALID_REGULAR_EXPRESSION", "NONE")
TOO_LARGE = Known("patterns", f"{API}.error_code", "NONE", "INVALID_REGULAR_EXPRESSION")


def count(response: Struct) -> int:
    """Returns how many partitions a response assigns; -1 if it has no assignment."""
    return sum(len(it.partitions) for it in response.assignment.topic_partitions) if response.assignment else -1


def without_assignment(response: Struct) -> None:
    """Either server may compute the assignment after its response."""
    response["assignment"] = None


def only_counts(response: Struct) -> None:
    """The servers' assignors choose different partitions."""
    response["count"] = count(response)
    del response["assignment"]


class Member:
    """A member that joins when it is created. `fields` are those of a full request."""

    def __init__(self, twin: Twin, fields: dict[str, Any], version: Any = ANY_VERSION, **options: Any) -> None:
        self._twin, self._version = twin, version
        self.joined = twin.send(API, version, view=without_assignment, **fields, **options)
        self.fields = {**fields, "member_id": self.joined.member_id, "member_epoch": self.joined.member_epoch}

    @property
    def epoch(self) -> Any:
        return self.fields["member_epoch"]

    def send(self, **changes: Any) -> Struct:
        return self._twin.send(API, self._version, **{**self.fields, **changes})

    def wait_for(self, partitions: int | None, **options: Any) -> None:
        """Sends heartbeats until the member is assigned that many partitions, or any. Then reports them as owned."""

        def is_there(response: Struct) -> bool:
            return count(response) > 0 if partitions is None else count(response) == partitions

        owned = [poll(connection, side, self.fields, is_there) for side, connection in self._twin.connections.items()]
        self.fields["member_epoch"] = Pair(*(it.member_epoch for it in owned))
        self.fields["topic_partitions"] = Pair(*(it.assignment and it.assignment.topic_partitions for it in owned))
        self.send(**options)


def poll(connection: Any, side: str, fields: dict[str, Any], is_final: Any) -> Struct:
    """Sends heartbeats to one server, each with the epoch of the last response."""
    fields = for_side(fields, side)

    def call() -> Struct:
        response: Struct = connection.call(API, 1, **fields)
        fields["member_epoch"] = response.member_epoch
        return response

    return repeat(call(), call, lambda it: it.error_code != "NONE" or is_final(it), PATIENCE)


def look(twin: Twin, group: str, **options: Any) -> None:
    for version in twin.versions("ConsumerGroupDescribe"):
        fields = {"group_ids": [group], "include_authorized_operations": version == 1}
        twin.send("ConsumerGroupDescribe", version, **fields, **options)
    list_groups(twin)


def use_offsets(twin: Twin, group: str, topic: Topic, member: str, epoch: Any, **options: Any) -> None:
    sender = {"member_id": member, "generation_id_or_member_epoch": epoch}
    commit(twin, (9, 99), group, topic, {0: 1}, **sender, **options)
    fetch(twin, (9, 99), group, topic, (1,), {"member_id": member, "member_epoch": epoch}, **options)
    transaction = Transaction(twin, group, 4)
    transaction.commit_offsets(topic, {0: 1}, **sender, **options)
    transaction.end(False)


@scenario(loose=EPOCHS)
def one_member(twin: Twin) -> None:
    topic, unread = twin.topic(3), twin.topic()
    for version in twin.versions(API):
        group, name = twin.name(f"g{version}"), "a" if version else ""
        assignor = {"server_assignor": "range"} if version else {"rack_id": "east"}
        member = Member(twin, subscribing(group, name, [topic.name, twin.name("missing")], **assignor), version)
        member.wait_for(3)
        member_id = member.fields["member_id"]
        twin.send(API, version, group_id=group, member_id=member_id, member_epoch=member.epoch)
        look(twin, group)
        list_groups(twin, 5, states_filter=["stable"], types_filter=["Consumer"])
        describe(twin, group, 6, known=[SHOWN_AS_CLASSIC])
        for sender in ((member_id, member.epoch), (member_id, member.epoch + 1), (member_id, -1), ("b", 1), ("", -1)):
            use_offsets(twin, group, topic, *sender)
        sender_fields = {"member_id": member_id, "generation_id_or_member_epoch": member.epoch}
        commit(twin, (2, 8), group, topic, {0: 2}, **sender_fields)
        commit(twin, (9, 99), group, unread, {0: 2}, **sender_fields)
        for deleted in (topic, unread):
            delete_offsets(twin, group, deleted)
        delete(twin, group)
        twin.send("Heartbeat", group_id=group, member_id=member_id, generation_id=member.epoch)
        member.send(member_epoch=member.epoch + 1)
        for epoch in (-1, -1, member.epoch):
            member.send(member_epoch=epoch)
        use_offsets(twin, group, topic, member_id, member.epoch)
        look(twin, group, until=lambda it: it.groups[0].group_state == "Empty")
        commit(twin, ANY_VERSION, group, topic, {0: 3})
        delete_offsets(twin, group, topic)
        delete(twin, group)


@scenario(loose=EPOCHS)
def two_members(twin: Twin) -> None:
    topic, group = twin.topic(4), twin.name("g")
    first = Member(twin, subscribing(group, "a", [topic.name]))
    first.wait_for(4)
    second = Member(twin, subscribing(group, "b", [topic.name]))
    list_groups(twin, 5, states_filter=["Reconciling"], until=lambda it: group in [one.group_id for one in it.groups])
    first.wait_for(2, view=only_counts)
    second.wait_for(2, view=only_counts)
    # Giving up partitions has raised the first member's epoch. Kafka checks the partitions only for an older one.
    first.wait_for(2, view=only_counts)
    list_groups(twin, 5)
    other = each(lambda topics: topics[0].partitions[0], second.fields["topic_partitions"])
    sender = {"member_id": "a", "generation_id_or_member_epoch": first.epoch}

    def without_index(response: Struct) -> None:
        del response.topics[0].partitions[0]["partition_index"]

    commit(twin, 9, group, topic, {other: 1}, known=[NOT_OWNED], view=without_index, **sender)
    second.send(member_epoch=-1)
    first.wait_for(4)
    look(twin, group)


@scenario(loose=EPOCHS)
def changed_subscriptions(twin: Twin) -> None:
    topics, group = [twin.topic(2) for _ in range(3)], twin.name("g")
    member = Member(twin, subscribing(group, "a", [topics[0].name]))
    member.wait_for(2)
    first_epoch = member.epoch
    for topic_count in (2, 3):
        member.fields["subscribed_topic_names"] = [topic.name for topic in topics[:topic_count]]
        member.wait_for(2 * topic_count)
    use_offsets(twin, group, topics[0], "a", first_epoch, known=[OLD_EPOCH])
    member.send(member_epoch=first_epoch, known=[OLD_EPOCH])
    twin.send("CreatePartitions", topics=[{"name": topics[0].name, "count": 3, "assignments": None}], timeout_ms=30_000)
    member.wait_for(7)
    twin.send("DeleteTopics", 5, topic_names=[topics[1].name], timeout_ms=30_000)
    member.wait_for(5)
    member.fields["subscribed_topic_names"] = []
    member.wait_for(0)
    look(twin, group)
    member.fields["subscribed_topic_names"] = [topics[2].name, "a/b", ""]
    member.wait_for(2, rack_id="west")
    look(twin, group, known=[DROPPED_NAME, KEEPS_RACK])


@scenario(loose=EPOCHS)
def refused_heartbeats(twin: Twin) -> None:
    topic, group, plain = twin.topic(), twin.name("g"), twin.name("plain")
    commit(twin, ANY_VERSION, plain, topic, {0: 1})
    mistakes: list[dict[str, Any]] = [{"member_epoch": epoch} for epoch in (-3, -2, -1, 1)]
    mistakes += [{"group_id": plain, "member_epoch": epoch} for epoch in (-1, 1)]
    mistakes += [{name: blank} for name in ("group_id", "instance_id", "rack_id") for blank in ("", " ")]
    mistakes += [{"server_assignor": name, "member_epoch": epoch} for name in ("", "sticky") for epoch in (0, 1)]
    mistakes += [{"rebalance_timeout_ms": -1}, {"subscribed_topic_names": None}, {"member_id": "", "member_epoch": 1}]
    mistakes += [{"topic_partitions": it} for it in (None, [{"topic_id": topic.id, "partitions": [0]}])]
    for version in twin.versions(API):
        for mistake in mistakes:
            twin.send(API, version, **{**subscribing(group, "a", [topic.name]), **mistake})
    twin.send(API, 1, **subscribing(group, " ", [topic.name]))
    look(twin, group)
    twin.send(API, **subscribing(group, "a" * 250, [topic.name]), known=[LONG_NAME])


@scenario(loose=EPOCHS)
def static_members(twin: Twin) -> None:
    topic, group = twin.topic(2), twin.name("g")
    old = Member(twin, subscribing(group, "a", [topic.name], instance_id="one"))
    old.wait_for(2)
    twin.send(API, **subscribing(group, "b", [topic.name], instance_id="one"))
    for epoch in (old.epoch, -1, -2):
        old.send(member_epoch=epoch, instance_id="other")
        old.send(member_epoch=epoch, member_id="b")
    old.send(member_epoch=-2)
    old.send()
    use_offsets(twin, group, topic, "a", old.epoch)
    twin.send("ConsumerGroupDescribe", group_ids=[group])
    new = Member(twin, subscribing(group, "b", [topic.name], instance_id="one"))
    new.wait_for(2)
    old.send()
    look(twin, group)
    twin.send(API, **subscribing(group, "b", [topic.name], instance_id="one"), known=[JOINS_AGAIN])
    Member(twin, subscribing(group, "c", [topic.name]))
    for member, instance in (("a", "one"), ("", "other"), ("a", None), ("", "one"), ("c", None), ("c", None)):
        leave(twin, (3, 99), group, member, instance)
    look(twin, group)


@scenario(loose=EPOCHS)
def changes_of_protocol(twin: Twin) -> None:
    topic, group = twin.topic(), twin.name("g")
    commit(twin, ANY_VERSION, group, topic, {0: 5})
    Member(twin, subscribing(group, "a", [topic.name])).send(member_epoch=-1)
    classic = twin.send("JoinGroup", 3, **joining(group))
    twin.send("SyncGroup", 3, group_id=group, member_id=classic.member_id, generation_id=classic.generation_id)
    look(twin, group)
    twin.send(API, group_id=group, member_id="a", member_epoch=1)
    leave(twin, ANY_VERSION, group, classic.member_id)
    Member(twin, subscribing(group, "a", [topic.name])).wait_for(1)
    look(twin, group)
    fetch(twin, ANY_VERSION, group, topic)
    twin.send("JoinGroup", 3, **joining(group), loose=["generation_id"])

    group = twin.name("classic")
    twin.send("JoinGroup", 3, **joining(group))
    Member(twin, subscribing(group, "a", [topic.name])).wait_for(1)


NAMES = ("a", "b", "B", "ab", "aa", "a.b", "a-b", "a7", "0", "-", "aaa")
PATTERNS = r"""
    .* a.b \Qa.b\E \Qa\E+ \w{1,32} [\w.-]{1,249} \pL{1,200} \p{^L} \PL (?i)b (?i:A)b a(?i)* a\056b a\x2eb a\x{2E}b a{2}
    a{2,} a{,2} a{ [a&&b] [[a]] []a] [+--] [\w-.]+ [^\W\d] [[:alpha:]] [[:^alpha:]] a\b.b a\B. \<?a (?P<n>a)b (?<1>a)
    a$ a\z (?s). (?U)a+? a|b a||b \p{Latin}\pN \p{Any} \p{Cs}|a ( [a [b-a] (?=a)a (?<!a)b (a)\1 \p{Odd} \e
"""
PIECES = r"""
    a a b B 0 7 - - . _ , : & ~ ^ $ | * + ? ( ) ) (?i) (?: [ [ [^ ] ] { } {2} {0,} \ \Q \E \w \W \d \b \B \x61 \141 \pL
    [:alpha:]
"""


@scenario(loose=EPOCHS)
def patterns(twin: Twin) -> None:
    # Every pattern matches the first topic, so that an assignment shows when the pattern has been evaluated.
    always, prefix = twin.topic(), twin.name("p-")
    topics = [{"name": prefix + name, "num_partitions": 1, "replication_factor": 1} for name in NAMES]
    twin.send("CreateTopics", 7, topics=topics, timeout_ms=30_000, view=only_ids)

    def check(pattern: str, *known: Known) -> None:
        group = twin.name(f"g{twin.random.getrandbits(48)}")
        regex = f"{always.name}|{prefix}(?:{pattern})"
        member = Member(twin, subscribing(group, "a", None, subscribed_topic_regex=regex), 1, known=known)
        if member.joined.error_code == "NONE":
            member.wait_for(None)
            member.send(member_epoch=-1)

    for pattern in twin.random.sample(PATTERNS.split(), 12) if twin.is_short else PATTERNS.split():
        check(pattern)
    check("|".join(f"warehouse\\.public\\.table_{number}" for number in range(400)) + "|a")
    check("(?x) a", MORE_SYNTAX)
    check("|".join(f"table_{number}" for number in range(2000)), TOO_LARGE)
    for _ in range(10 if twin.is_short else 300):
        check("".join(twin.random.choices(PIECES.split(), k=twin.random.randint(1, 6))), MORE_SYNTAX)


def only_ids(response: Struct) -> None:
    response["topics"] = [
        Struct(name=it.name, topic_id=it.topic_id, error_code=it.error_code) for it in response.topics
    ]
