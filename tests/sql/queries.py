"""Seeded queries over the topics of `records`."""

import random
from dataclasses import dataclass, field

from expressions import SCALARS, Expressions

type Columns = list[tuple[str, str]]

COLUMNS = [
    ("k", "int"), ("i", "int"), ("n", "int"), ("d", "dec"), ("w", "dec"), ("f", "dbl"), ("s", "text"), ("p", "bool"),
    ("t", "time"), ("u", "time"), ("l", "ints"), ("r.x", "int"), ("r.y", "text"),
]  # fmt: skip


def columns_of(*tables: str) -> Columns:
    return [(f"{table}.{name}", kind) for table in tables for name, kind in COLUMNS]


@dataclass
class Query:
    rng: random.Random
    # Whether only a query that runs once is accepted, or has DuckDB's result.
    is_once_only: bool = False
    is_ordered: bool = False
    # Whether a pipe computes rows that later records replace. It may fail for one that DuckDB never sees.
    has_changes: bool = False
    text: str = field(init=False)

    def __post_init__(self) -> None:
        shapes = [self.rows] * 5 + [self.groups] * 3 + [self.windows] * 3 + [self.chained] * 3
        self.text, columns = self.rng.choice(shapes)()
        sortable = [name for name, kind in columns if kind in SCALARS]
        if len(sortable) == len(columns) and self.rng.random() < 0.12:
            self.is_once_only = self.is_ordered = True
            self.rng.shuffle(sortable)
            order = ", ".join(name + self.fill("<| DESC><|| NULLS FIRST| NULLS LAST>") for name in sortable)
            self.text += f" ORDER BY {order}" + self.fill("<| LIMIT 3| LIMIT 5 OFFSET 2| LIMIT 0>")

    def fill(self, form: str, columns: Columns | None = None) -> str:
        return Expressions(self.rng, columns or []).filled(form)

    def maybe(self, chance: float, form: str, columns: Columns) -> str:
        return self.fill(form, columns) if self.rng.random() < chance else ""

    def source(self) -> tuple[str, Columns, bool]:
        """Returns what follows `FROM`, its columns, and whether it is a table."""
        join, choice = self.fill("<JOIN|LEFT JOIN>"), self.rng.randrange(13)
        self.has_changes |= choice >= 7
        match choice:
            case 0 | 1 | 2 | 3:
                return "a", columns_of("a"), False
            case 4:
                kind = self.rng.choice(["int", "text"])
                items = Expressions(self.rng, columns_of("a")).of(f"{kind}s", 1)
                return f"a, unnest({items}) AS z(item)", [*columns_of("a"), *[("item", kind)] * 3], False
            case 5 | 6:
                both = columns_of("x", "y")
                key = self.fill("<x.k = y.k|y.k = x.k|x.i = y.n|x.p = y.p|x.k = y.d|x.f = y.f|x.k = y.k AND x.p = y.p>")
                bounds = self.rng.choice([
                    "y.t BETWEEN x.t - INTERVAL '<0|2|5> seconds' AND x.t + INTERVAL '<0|3|10> seconds'",
                    "x.t BETWEEN y.t + INTERVAL '<1 second|1 microsecond>' AND y.t + INTERVAL '8 seconds'",
                    "y.t - INTERVAL '6 seconds' <compare> x.t AND x.t BETWEEN y.t - INTERVAL '6 seconds' AND y.t",
                ])  # fmt: skip
                on = f"{key} AND {self.fill(bounds)}{self.maybe(0.3, ' AND <bool>', both)}"
                return f"{self.fill('<a|a|b>')} x {join} {self.fill('<b|b|a>')} y ON {on}", both, False
            case 7 | 8:
                both = columns_of("a", "c")
                on = self.fill("<a.k|a.i|a.d|a.r.x|length(a.s)> = c.k") + self.maybe(0.3, " AND <bool>", both)
                return (f"a {join} c ON {on}" if self.rng.random() < 0.8 else f"c JOIN a ON {on}"), both, False
            case 9:
                on = self.fill("a.<k|i> = g.gk")
                groups = "(SELECT i AS gk, count(*) AS gn, sum(d) AS gd FROM c GROUP BY i) g"
                return f"a {join} {groups} ON {on}", [*columns_of("a"), *[("gn", "int"), ("gd", "dec")] * 3], False
            case 10:
                return "c", columns_of("c"), True
            case _:
                both = columns_of("x", "y")
                on = self.fill("x.<k|i|n|r.x> = y.k") + self.maybe(0.3, " AND <bool>", both)
                sides = f"c x {join} {self.fill('<e|e|c>')} y" if self.rng.random() < 0.8 else "e y JOIN c x"
                return f"{sides} ON {on}", both, True

    def select(self, items: Columns, rest: str) -> tuple[str, Columns]:
        listed = ", ".join(f"{sql} AS c{number}" for number, (sql, _) in enumerate(items))
        return f"SELECT {listed} FROM {rest}", [(f"c{number}", kind) for number, (_, kind) in enumerate(items)]

    def items(self, columns: Columns, count: int, depth: int) -> Columns:
        kinds = self.rng.choices([*SCALARS * 4, "texts"], k=count)
        return [(Expressions(self.rng, columns).of(kind, depth), kind) for kind in kinds]

    def rows(self) -> tuple[str, Columns]:
        source, columns, _ = self.source()
        items = self.items(columns, self.rng.randint(1, 3), 2)
        return self.select(items, source + self.maybe(0.4, " WHERE <bool>", columns))

    def grouped(self, source: str, columns: Columns, keys: Columns, is_table: bool) -> tuple[str, Columns]:
        if is_table and self.rng.random() < 0.2:
            self.is_once_only, is_table = True, False
        expressions = Expressions(self.rng, columns)
        sums = [("count(*)", "int"), *[expressions.aggregate(not is_table) for _ in range(self.rng.randint(1, 2))]]
        rest = source + self.maybe(0.3, " WHERE <bool>", columns)
        if keys:
            rest += " GROUP BY " + ", ".join(sql for sql, _ in keys) + self.maybe(0.25, " HAVING <bool>", sums)
        return self.select(sums + keys + self.items(sums, self.rng.randrange(2), 1), rest)

    def keys(self, columns: Columns, count: int) -> Columns:
        """Returns keys that are no bare constants, since those are numbers of results."""
        keys = self.items(columns, count, self.rng.randrange(2))
        return [(sql, kind) for sql, kind in keys if any(name in sql for name, _ in columns)]

    def groups(self) -> tuple[str, Columns]:
        source, columns, is_table = self.source()
        self.has_changes = True
        if self.rng.random() < 0.1:
            text, items = self.select(self.items(columns, 2, 1), source)
            return text.replace("SELECT", "SELECT DISTINCT", 1), items
        return self.grouped(source, columns, self.keys(columns, self.rng.choice([0, 1, 1, 1, 2])), is_table)

    def windows(self) -> tuple[str, Columns]:
        # A result that the clock has caused is corrected.
        self.has_changes = True
        rows, start = (
            ("a", "")
            if self.rng.random() < 0.7
            else ("v", "WITH v AS (SELECT * FROM a<| UNION ALL SELECT * FROM b> WHERE t IS NOT NULL) ")
        )
        columns = columns_of("x")
        bounds = self.rng.sample([("window_start", "time"), ("window_end", "time")], self.rng.randint(1, 2))
        keys, more = self.keys(columns, self.rng.randrange(2)), self.rng.random()
        match self.rng.randrange(3):
            case 0:
                source = f"tumble({rows}, t, INTERVAL '<1 second|5 seconds|7 seconds|1500 milliseconds|1 day>') x"
            case 1:
                source = f"hop({rows}, t, INTERVAL '<2|5|10> seconds', INTERVAL '<10|20> seconds') x"
            case _:
                key = self.rng.choice([("k", "int"), ("p", "bool"), ("d", "dec")])
                source, keys = f"session({rows}, t, {key[0]}, INTERVAL '<1|3|8> seconds') x", [key]
        if more < 0.15:
            source, columns = source + ", unnest(x.l) AS z(item)", [*columns, ("item", "int")]
        elif more < 0.3 and not source.startswith("session"):
            source, columns = source + " <JOIN|LEFT JOIN> c ON c.k = x.k", columns_of("x", "c")
        if more > 0.9 and not source.startswith("session"):
            text, items = self.select(bounds + self.items(columns, 1, 1), self.fill(source))
        else:
            text, items = self.grouped(self.fill(source), columns, keys + bounds, is_table=False)
        return self.fill(start) + text, items

    def chained(self) -> tuple[str, Columns]:
        self.has_changes = True
        counts = "SELECT k, window_start AS since, window_end AS until, count(*) AS m, max(n) AS top FROM {} WHERE t IS NOT NULL GROUP BY ALL"
        tumbled = counts.format("tumble({}, t, INTERVAL '5 seconds')")
        of_counts = [("k", "int"), ("m", "int"), ("top", "int"), ("since", "time")]
        match self.rng.randrange(11):
            case 0 | 1:
                # Groups, or the results of windows, are grouped again.
                inner = self.rng.choice([
                    tumbled.format("a"),
                    counts.format("session(a, t, k, INTERVAL '3 seconds')"),
                    counts.format("hop(a, t, INTERVAL '5 seconds', INTERVAL '10 seconds')"),
                    "SELECT k, min(t) AS since, count(*) AS m, max(n) AS top FROM a GROUP BY 1",
                ])  # fmt: skip
                return self.grouped(f"({inner}) q", of_counts, [self.rng.choice(of_counts)], "window" not in inner)
            case 2:
                outer = self.fill("<tumble(q, since, |hop(q, since, INTERVAL '5 seconds', >INTERVAL '15 seconds')")
                text, items = self.grouped(outer, of_counts, [("window_start", "time")], is_table=False)
                return f"WITH q AS ({tumbled.format('a')}) {text}", items
            case 3:
                both = [(f"{side}.{name}", kind) for side in "xy" for name, kind in of_counts]
                on = self.fill(
                    "x.k = y.k AND <x.since = y.since|x.until = y.since|y.since BETWEEN x.since AND x.until>"
                )
                source = f"({tumbled.format('a')}) x {self.fill('<JOIN|LEFT JOIN>')} ({tumbled.format('b')}) y ON {on}"
                return self.select(self.items(both, 3, 1), source)
            case 4:
                kinds = self.rng.choices(["number", "number", "text", "time"], k=2)
                sides = [
                    self.select([(self.fill(f"<{kind}>", columns_of(name)), kind) for kind in kinds], name)
                    for name in "ab"
                ]
                return f"{sides[0][0]} UNION ALL {sides[1][0]}", [(name, "int") for name, _ in sides[0][1]]
            case 5:
                self.is_once_only = True
                totals = [
                    self.fill(f"SELECT count(*) AS c0, sum(<int>) AS c1 FROM {name} WHERE <bool>", columns_of(name))
                    for name in "ac"
                ]
                return " UNION ALL ".join(totals), [("c0", "int"), ("c1", "int")]
            case 6:
                self.is_once_only = True
                source = f"a {self.fill('<JOIN|LEFT JOIN>')} (SELECT k, max(n) AS top FROM {self.fill('<a|b>')} GROUP BY k) g ON g.k = a.k"
                return self.select([("top", "int"), *self.items(columns_of("a"), 2, 1)], source)
            case 7:
                # Windows that no group takes, by a time that may be null or before 1970.
                source = self.fill("<tumble(a, u, |hop(a, u, INTERVAL '7 hours', >INTERVAL '21 hours') a")
                bounds = [("window_start", "time"), ("window_end", "time")]
                return self.select(bounds + self.items(columns_of("a") + bounds, 1, 1), source)
            case 8:
                # Names that are both a column and a result, and a table that is used as a stream.
                self.is_once_only = self.is_ordered = True
                forms = [
                    "SELECT -k AS k, i AS n FROM c ORDER BY <k|k + 0|(k)|c.k|1|n, k|n + 0, k|-i, 1>",
                    "SELECT k % 2 AS <k|j>, sum(i) AS i FROM c GROUP BY <k|1|k % 2> HAVING i IS NOT NULL ORDER BY 1, max(k)",
                    "SELECT k, item FROM c, unnest(l) z(item) UNION ALL SELECT i, k FROM e ORDER BY k, 2 DESC",
                ]
                return self.fill(self.rng.choice(forms)), [("k", "ordered")]
            case _:
                inner, columns = self.rows()
                source = self.rng.choice(["q", f"({inner}) q"])
                text, items = self.select(self.items(columns, 2, 1), source + self.maybe(0.5, " WHERE <bool>", columns))
                return (f"WITH q AS ({inner}) " if source == "q" else "") + text, items
