"""The variants of Flowstone that take turns: programs, their settings, and their feature levels."""

import argparse
import itertools
import shlex
import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from harness import Context, expect, wait_for
from harness.cluster import Cluster
from harness.paths import FLOWSTONE

OURS, EARLIER, BARE = "flowstone", "earlier", "bare"
# The word of `--side` for a cluster that stays at the feature level of the earlier program.
HELD = "held"

Settings = Mapping[str, object]


@dataclass(frozen=True)
class Side:
    """`program` runs the brokers and `flowstone bench`. `produce_options` are for `bench produce` in bulk.

    With `created_by`, that program creates the cluster, and holds its feature level.
    """

    name: str
    program: Path
    settings: Settings = field(default_factory=dict)
    created_by: Path | None = None
    produce_options: tuple[str, ...] = ()

    def start[Started: Cluster](
        self, create: Callable[[Path, dict[str, object]], Started], settings: Settings | None = None
    ) -> Started:
        """Returns a cluster at this side's level. `create` starts one with a program and settings."""
        if self.created_by:
            cluster = _at_highest_level(create(self.created_by, dict(settings or {})))
            self._take_over(cluster)
            return cluster
        return _at_highest_level(create(self.program, {**(settings or {}), **self.settings}))

    def within(self, context: Context) -> Context:
        """Returns a context whose clusters are this side's. It ends with `context`."""
        directory = context.path("side")
        directory.mkdir()
        return context.enter_context(_SideContext(directory, self))

    def _take_over(self, cluster: Cluster) -> None:
        level = cluster.json("cluster", "upgrade")["feature_level"]
        cluster.cli("cluster", "upgrade", "hold")
        cluster.program = self.program
        for broker in cluster.brokers:
            broker.kill()
        for broker in cluster.brokers:
            broker.program = self.program
            broker.settings |= self.settings
            broker.start()
        for broker in cluster.brokers:
            broker.wait_until_ready()
        cluster.wait_until_healthy()
        expect(cluster.json("cluster", "upgrade")["feature_level"] == level, f"{self.name} has left level {level}")


class _SideContext(Context):
    def __init__(self, directory: Path, side: Side) -> None:
        super().__init__(directory)
        self._side = side

    def cluster(self, size: int = 3, settings: Settings | None = None, relayed: bool = False) -> Cluster:
        return self._side.start(lambda program, given: Cluster(self, size, given, relayed, program=program), settings)


def _at_highest_level[Started: Cluster](cluster: Started) -> Started:
    def has_risen() -> bool:
        upgrade = cluster.json("cluster", "upgrade")
        return bool(upgrade["feature_level"] == upgrade["newest_level"])

    wait_for("the highest feature level", has_risen)
    return cluster


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--earlier", metavar="PROGRAM", help="the `flowstone` of the last release")
    parser.add_argument(
        "--side",
        action="append",
        default=[],
        metavar="NAME=WORDS",
        help="a further side, which is $FLOWSTONE unless a word names another program. KEY=VALUE is a setting of its "
        f"brokers, `{HELD}` keeps them at the feature level of --earlier, and all from the first --OPTION on is for "
        "`bench produce` in bulk. Example: --side 'sleeping=storage.busy_poll=false'",
    )


def chosen(parser: argparse.ArgumentParser, options: argparse.Namespace) -> list[Side]:
    """Returns $FLOWSTONE, the earlier program if there is one, and the further sides."""
    try:
        earlier = _program(options.earlier) if options.earlier else None
        sides = [Side(OURS, FLOWSTONE), *([Side(EARLIER, earlier)] if earlier else [])]
        for text in options.side:
            side = _parse(text, earlier)
            if side.name in (EARLIER, BARE, *(other.name for other in sides)):
                raise ValueError(f"`{side.name}` already names a side; choose another name")
            sides.append(side)
    except ValueError as error:
        parser.error(str(error))
    return sides


def _parse(text: str, earlier: Path | None) -> Side:
    name, has_words, rest = text.partition("=")
    if not (name and has_words):
        raise ValueError("--side takes NAME=WORDS")
    words = shlex.split(rest)
    own = list(itertools.takewhile(lambda word: not word.startswith("--"), words))
    if HELD in own and not earlier:
        raise ValueError(f"`{HELD}` needs --earlier, which creates the cluster")
    programs = [_program(word) for word in own if word != HELD and "=" not in word]
    if len(programs) > 1:
        raise ValueError(f"side `{name}` names two programs; keep one")
    settings = dict(word.split("=", 1) for word in own if "=" in word)
    program = programs[0] if programs else FLOWSTONE
    return Side(name, program, settings, earlier if HELD in own else None, tuple(words[len(own) :]))


def _program(text: str) -> Path:
    if not (found := shutil.which(text)):
        raise ValueError(f"{text} is not a program; give the path of a `flowstone`")
    return Path(found).absolute()
