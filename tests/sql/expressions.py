"""Seeded expressions of a wanted type."""

import random
import re
from dataclasses import dataclass

from records import TEXTS

# The kinds of columns that expressions take. A sum of floats is `rough`: only its first digits count, so none takes it.
SCALARS = ["int", "dec", "dbl", "text", "bool", "time"]

LITERALS = {
    "int": ["0", "1", "2", "3", "(-1)", "(-2)", "10", "2147483647", "3000000000"],
    "dec": ["0.5", "1.0", "2.50", "(-0.25)", "100.001"],
    "dbl": ["1e0", "2.5e0", "(-5e-1)", "1e10"],
    "text": ["'" + text + "'" for text in TEXTS[:14]],
    "bool": ["true", "false"],
    "time": ["TIMESTAMP '2024-03-01'", "TIMESTAMP '2024-02-29 23:59:55'", "TIMESTAMP '1970-01-01 00:00:00.000001'"],
    "ints": ["CAST(NULL AS BIGINT[])"],
    "texts": ["string_split('a,b', ',')"],
}
TYPES = {
    "int": "BIGINT",
    "dec": "DECIMAL(12,3)",
    "dbl": "DOUBLE",
    "text": "TEXT",
    "bool": "BOOLEAN",
    "time": "TIMESTAMP",
}

# `<kind>` stands for an expression, and `<one|other>` for one of these texts.
UNIT = "<year|quarter|month|week|day|hour|minute|second|millisecond|microsecond>"
INTERVAL = "INTERVAL <'1 second'|'90 minutes'|2 DAY|'1 day 5 milliseconds'|'3' HOUR|'-7 microseconds'>"
REGEX = r"'<(a*)|(\w+)|#([a-z0-9_]+)|(\d)|^(.)|(\S)\s|([^a-c,])$|(?i)(A)b?|\b(.)|([[:alpha:]]{2,})|(x)?a|([\W&])>'"
FORMS = {
    "int": [
        "(<int> <+|-|*> <int>)", "(<int> <+|-|*> <int>)", "(<int> <//|%> <2|3|-7>)", "(<int> <//|%> <int>)", "(-<int>)",
        "abs(<int>)", "round(<int>)", "length(<text>)", "length(<ints>)", "strpos(<text>, <text>)", "(<ints>)[<1|2|-1|0>]",
        "position(<text> IN <text>)", "<epoch_ms|epoch_us>(<time>)", f"date_part('{UNIT}', <time>)",
        "extract(<year|month|day|hour|minute> FROM <time>)", "TRY_CAST(<any> AS <INTEGER|BIGINT|HUGEINT>)",
        "CAST(<number> AS <INTEGER|BIGINT>)",
    ],
    "dec": [
        "(<dec> <+|-|*> <dec>)", "(<dec> <+|-|*> <int>)", "(<int> <+|-|*> <dec>)", "(<dec> % <0.7|3>)", "(-<dec>)",
        "<abs|floor|ceil|round>(<dec>)", "round(<dec>, <0|1|4>)", "CAST(<number> AS DECIMAL(<18,3|38,10|20,0>))",
        "TRY_CAST(<any> AS DECIMAL(<4,1|2,2|18,3|38,10>))", "coalesce(<dec>, <int>)",
    ],
    "dbl": [
        "(<dbl> <+|-|*|%> <number>)", "(<number> / <number>)", "(-<dbl>)", "<abs|floor|ceil|round>(<dbl>)", "floor(<int>)",
        "round(<dbl>, <1|2>)", "CAST(<number> AS DOUBLE)", "TRY_CAST(<text> AS DOUBLE)", "greatest(<dbl>, <number>)",
    ],
    "text": [
        "(<text> || <any>)", "concat(<any>, <time>, <text>)", "<lower|upper|trim|ltrim|rtrim>(<text>)",
        "<trim|ltrim|rtrim>(<text>, <text>)", "substring(<text>, <1|2|0|-1|-4|9>, <0|1|2|-1|-3|9>)",
        "substring(<text> FROM <2|0|-2>)", "replace(<text>, <text>, <text>)", "split_part(<text>, '<,| ||a>', <1|2|-1|0>)",
        f"regexp_extract(<text>, {REGEX}, <0|1>)", rf"regexp_replace(<text>, {REGEX}, '<-|[\1]|\0\\|$1>'<|, 'g'|, 'gi'>)",
        "CAST(<any> AS TEXT)", "(<time>)::TEXT", "(<texts>)[<1|2|-1>]", "strftime(<time>, '<%Y-%m-%d|%H:%M:%S.%g|%f%%>')",
    ],
    "bool": [
        "(<number> <compare> <number>)", "(<number> <compare> <number>)", "(<text> <compare> <text>)",
        "(<time> <compare> <time>)", "(<time> <compare> '2024-03-01')", "(<bool> <compare> <bool>)",
        "(<bool> <AND|OR> <bool>)", "(<bool> OR NOT <bool> AND <bool>)", "(NOT <bool>)", "(<any> IS <|NOT> NULL)",
        "(<bool> IS <|NOT> <TRUE|FALSE>)", "(<number> IS <|NOT> DISTINCT FROM <number>)",
        "(<int> <|NOT> IN (1, <number><|, NULL>))", "(<text> <|NOT> IN ('a', <text>))",
        "(<number> <|NOT> BETWEEN <number> AND <number>)", "(<text> <|NOT> <LIKE|ILIKE> '<a%|%a%|_|%É|a_b|%\\|>')",
        "(<text> LIKE '%!%%' ESCAPE '!')", "<contains|starts_with|ends_with>(<text>, <text>)",
        f"regexp_matches(<text>, {REGEX}<|, 'i'>)", "TRY_CAST(<any> AS BOOLEAN)",
    ],
    "time": [
        f"(<time> <+|-> {INTERVAL})", f"date_trunc('{UNIT}', <time>)", "epoch_ms(CAST(<int> % 100000 AS BIGINT))",
        "make_timestamp(epoch_us(<time>))", "TRY_CAST(<text> AS TIMESTAMP)",
    ],
    "ints": [],
    "texts": ["string_split(<text>, '<,| |a>')", f"regexp_extract_all(<text>, {REGEX}, <0|1>)"],
}  # fmt: skip
FOR_ALL_KINDS = [
    "CASE WHEN <bool> THEN <same> ELSE <same> END", "CASE <int> WHEN 1 THEN <same> WHEN <int> THEN <same> END",
    "coalesce(<same>, <same>)", "nullif(<same>, <same>)", "<least|greatest>(<same>, <same>)",
]  # fmt: skip
CHOICES = {
    "number": ["int", "int", "dec", "dbl"],
    "any": ["int", "dec", "dbl", "text", "text", "bool"],
}


@dataclass
class Expressions:
    rng: random.Random
    # The SQL and the kind of each column.
    columns: list[tuple[str, str]]

    def of(self, kind: str, depth: int = 2) -> str:
        rng = self.rng
        kind = rng.choice(CHOICES.get(kind, [kind]))
        forms = FORMS[kind] + (FOR_ALL_KINDS if kind in SCALARS else [])
        if depth > 0 and forms and rng.random() < 0.8:
            return self.filled(rng.choice(forms).replace("<same>", f"<{kind}>"), depth - 1)
        columns = [name for name, own in self.columns if own == kind]
        if columns and rng.random() < 0.8:
            return rng.choice(columns)
        return f"CAST(NULL AS {TYPES[kind]})" if kind in TYPES and rng.random() < 0.05 else rng.choice(LITERALS[kind])

    def filled(self, form: str, depth: int = 1) -> str:
        def part(found: re.Match[str]) -> str:
            if found[1] == "compare":
                return self.rng.choice(["=", "<>", "<", "<=", ">", ">="])
            return self.rng.choice(found[1].split("|")) if "|" in found[1] else self.of(found[1], depth)

        return re.sub(r"<([^<>]*)>", part, form)

    def aggregate(self, can_keep_extremes: bool) -> tuple[str, str]:
        name = self.rng.choice(["count", "sum", "sum", "avg", *["min", "max"] * can_keep_extremes])
        kind = self.rng.choice(CHOICES["number"] if name in ("sum", "avg") else SCALARS)
        call = self.filled(f"{name}(<{kind}>)" + (" FILTER (WHERE <bool>)" if self.rng.random() < 0.15 else ""))
        if name == "avg" or (name, kind) == ("sum", "dbl"):
            return call, "rough"
        return call, "int" if name == "count" else kind
