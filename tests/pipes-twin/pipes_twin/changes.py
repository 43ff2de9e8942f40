"""The tables, their first rows and their changes. A column that has a type's values is named after that type."""

from collections.abc import Iterable
from itertools import zip_longest

from .values import KEY_VALUES, LARGE_ELEMENTS, SETUP, VALUES

# The table that gets the last change of each step.
LAST = "steps"
# Its topics are compacted, and have several partitions.
MOVED = "accounts"
TABLES = [
    *("every_type", "required", "every_key", "large", "large_full", "defaults", "keyless", "indexed", "generated"),
    *("parts", "emptied", "altered", "Odd-name é", MOVED, LAST),
]
LARGE_TEXT = "(select string_agg(md5(g::text), '') from generate_series(1, 100) g)"


def name(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'


def _literal(text: str | None) -> str:
    return "null" if text is None else "'" + text.replace("'", "''") + "'"


def _columns(kinds: Iterable[str], more: str = "") -> str:
    return ", ".join(f"{name(kind)} {kind}{more}" for kind in kinds)


def _storage(kinds: Iterable[str], storage: str) -> str:
    return ", ".join(f"alter {name(kind)} set storage {storage}" for kind in kinds)


def _row(id: int, values: Iterable[str | None]) -> str:
    return f"({id}, {', '.join(map(_literal, values))})"


def _every_type(first_id: int) -> str:
    """Inserts a row for each place in the lists of values, and one of nulls."""
    rows = [*zip_longest(*VALUES.values()), [None] * len(VALUES)]
    return f"insert into every_type values {', '.join(_row(first_id + at, row) for at, row in enumerate(rows))};"


def _large(table: str) -> str:
    values = {"text": LARGE_TEXT, "bytea": f"{LARGE_TEXT}::bytea", "jsonb": f"to_jsonb({LARGE_TEXT})"}
    values |= {kind: f"array(select {it} from generate_series(1, 1200) g)" for kind, it in LARGE_ELEMENTS.items()}
    return f"""
        create table {table} (id int primary key, n int, {_columns(values)});
        alter table {table} {_storage(values, "external")};
        insert into {table} values (1, 1, {", ".join(values.values())});"""


BEFORE_SNAPSHOT = f"""
{SETUP}
create table every_type (id int primary key, {_columns(VALUES)});
alter table every_type replica identity full;
{_every_type(0)}
create table required (id int primary key, {_columns(VALUES, " not null")});
-- Debezium fails if an update leaves out a large `numeric[]` that cannot be null.
alter table required {_storage(VALUES, "plain")};
insert into required values {_row(1, (values[0] for values in VALUES.values()))};
create table every_key (id int, {_columns(KEY_VALUES)}, primary key ({", ".join(map(name, reversed(KEY_VALUES)))}, id));
insert into every_key values {_row(1, KEY_VALUES.values())};
{_large("large")}
{_large("large_full")}
alter table large_full replica identity full;
create table defaults (id int primary key, optional int default 7, required int not null default 8);
insert into defaults values (1, null, 1);
create table keyless (n int);
alter table keyless replica identity full;
insert into keyless values (1);
create table indexed (id int primary key, code int not null unique, n int);
alter table indexed replica identity using index indexed_code_key;
insert into indexed values (1, 10, 1);
create table generated (id int primary key, n int, twice int generated always as (2 * n) stored);
insert into generated values (1, 1);
create table parts (id int primary key, n int) partition by range (id);
create table low partition of parts for values from (0) to (10);
create table high partition of parts default;
insert into parts values (1, 1), (11, 1);
create table emptied (id int primary key);
create table altered (id int primary key, n int);
create table "Odd-name é" ("a b" int primary key, "é" int);
create table {MOVED} (id serial, region text default 'north', n int, primary key (id, region));
insert into {MOVED} (region, n) select 'é😀' || g, 0 from generate_series(1, 12) g;
create table {LAST} (id int primary key);
insert into {LAST} values (1);
"""

AFTER_SNAPSHOT = f"""
{_every_type(100)}
update every_type set bool = not bool where id < 100;
delete from every_type where id >= 100;
update required set int4 = 2;
update required set id = 2;
delete from required;
update every_key set id = 2;
update large set n = 2;
update large set id = 2;
update large_full set n = 2;
delete from large_full;
insert into defaults values (2, null, 1);
delete from defaults where id = 1;
begin; insert into keyless values (1); update keyless set n = 2; delete from keyless; commit;
begin; insert into keyless values (3); rollback;
update indexed set n = 2;
delete from indexed;
update generated set n = 2;
insert into parts values (2, 1);
update parts set n = 2 where id = 11;
update parts set id = 12 where id = 2;
delete from parts where id = 1;
insert into emptied values (1);
truncate emptied;
insert into emptied values (2);
insert into altered values (1, 1);
alter table altered add m int8;
insert into altered values (2, 2, 2);
alter table altered drop n;
update altered set m = 3 where id = 1;
insert into "Odd-name é" values (1, 2);
update "Odd-name é" set "a b" = 2;
update {MOVED} set n = 1 where id <= 6;
insert into {LAST} values (2);
"""

# Debezium has stopped, and no pipe has taken its slot yet.
DURING_MOVE = f"""
update {MOVED} set n = n + 10;
delete from {MOVED} where id % 4 = 0;
update every_key set id = 3;
insert into {LAST} values (3);
"""

AFTER_MOVE = f"""
update {MOVED} set n = n + 100 where id > 3;
insert into {LAST} values (4);
"""
