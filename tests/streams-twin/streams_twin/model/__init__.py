"""Computes the output of a program plainly, from lists.

With no row switched on, the output must be that of Kafka Streams. With all rows, it must be ours. So the rows explain
each difference exactly.
"""

from ..differences import Row
from ..inputs import Record
from ..views import Output, Result
from . import joins, tables, windows
from .events import Event, Run, is_kept, new_key, read


def compute(program: str, records: list[Record], rows: frozenset[Row], on_disk: bool) -> Output:
    keyless = next((index for index, it in enumerate(records) if it.key is None), None)
    if keyless is not None and Row.NO_KEY in rows:
        output = compute(program, records[:keyless], rows, on_disk)
        output.error = (keyless, "BadRecord")
        return output

    run = Run(records, rows, on_disk)
    streams: list[list[Event]] = []
    changes: list[list[Event]] = []
    is_versioned = False
    for word, *arguments in (word.split(":") for word in program.split()):
        if word in ("stream", "plain_stream", "stream_with_tombstones"):
            skips = word == "stream" or (word == "plain_stream" and Row.TOMBSTONE in rows)
            streams.append([it for it in read(run, arguments[0]) if it.value is not None or not skips])
        elif word in ("table", "versioned_table"):
            changes.append(read(run, arguments[0]))
            is_versioned = word == "versioned_table"
        elif word == "filter":
            streams.append([it for it in streams.pop() if is_kept(it.text)])
        elif word in ("key_by", "move", "shuffle"):
            run.is_direct = False
            streams.append([it._replace(key=new_key(it.text)) if word == "key_by" else it for it in streams.pop()])
        elif word == "merge":
            run.is_direct = False
            streams.append(sorted(streams.pop() + streams.pop(), key=lambda it: it.after))
        elif word == "hopping":
            streams.append(windows.hopping(run, streams.pop(), *arguments))
        elif word == "session":
            streams.append(windows.sessions(run, streams.pop(), *arguments))
        elif word in ("join", "left_join"):
            right, left = streams.pop(), streams.pop()
            streams.append(joins.join(run, left, right, joins.Span.of(word, *arguments)))
        elif word == "lookup":
            streams.append(joins.lookup(run, streams.pop(), changes.pop(), is_versioned))
        elif word in tables.SUMS:
            changes.append(tables.add_up(run, streams.pop(), word))
        elif word == "filter_rows":
            changes.append([it if is_kept(it.text) else it._replace(value=None) for it in changes.pop()])
        elif [word, *arguments] == ["join_rows", "foreign"]:
            right, left = changes.pop(), changes.pop()
            changes.append(tables.join_by(run, left, right))
        elif word == "regroup":
            changes.append(tables.regroup(run, changes.pop(), arguments[0]))
        elif word == "to_table_with_tombstones":
            changes.append(streams.pop())
        elif word == "changes":
            streams.append(changes.pop())
        elif word == "write_table":
            streams.append([it._replace(headers="") if Row.HEADERS in rows else it for it in changes.pop()])
        elif word not in ("write", "write_with_tombstones"):
            raise ValueError(f"the model lacks the word `{word}`")
    return Output([Result(it.after, it.key, it.value, it.time, it.headers) for it in streams.pop()], run.dropped)
