-- The windows of Flowstone's SQL as macros of DuckDB. With them, DuckDB runs the text of a query unchanged.
-- Windows begin at multiples of their step since 1970. DuckDB's own origin is a Monday.
CREATE MACRO tumble(source, at_time, size) AS TABLE
SELECT *, time_bucket(size, at_time, TIMESTAMP '1970-01-01') AS window_start, window_start + size AS window_end
FROM query_table(source);

CREATE MACRO hop(source, at_time, step, size) AS TABLE
SELECT r.*, time_bucket(step, at_time, TIMESTAMP '1970-01-01') - step * _n::INT AS window_start, window_start + size AS window_end
FROM query_table(source) r, range(epoch_ms(size) // epoch_ms(step)) steps(_n);

-- Sessions go by whole milliseconds. Records that are exactly one gap apart are in two sessions.
CREATE MACRO session(source, at_time, by_key, gap) AS TABLE
SELECT * EXCLUDE (_at, _begins, _n), min(_at) OVER one AS window_start, max(_at) OVER one + gap AS window_end
FROM (SELECT *, sum(_begins) OVER (PARTITION BY by_key ORDER BY _at) AS _n
      FROM (SELECT *, coalesce(_at >= lag(_at) OVER (PARTITION BY by_key ORDER BY _at) + gap, true)::INT AS _begins
            FROM (SELECT *, date_trunc('millisecond', at_time) AS _at FROM query_table(source))))
WINDOW one AS (PARTITION BY by_key, _n);
