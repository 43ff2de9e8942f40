import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.*;
import java.util.function.Function;
import java.util.stream.LongStream;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.header.internals.RecordHeaders;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.kstream.*;
import org.apache.kafka.streams.processor.api.*;
import org.apache.kafka.streams.state.Stores;
import org.apache.kafka.streams.test.TestRecord;

/** Kafka's side of the twin. The words of a program are those of `streams/tests/it/twin.rs`. */
public class Twin {
    static final String NONE = "-";
    static final Grouped<String, String> TEXTS = Grouped.with(Serdes.String(), Serdes.String());

    final StreamsBuilder builder = new StreamsBuilder();
    final Deque<KStream<String, String>> streams = new ArrayDeque<>();
    final Deque<KTable<String, String>> tables = new ArrayDeque<>();

    public static void main(String[] arguments) throws Exception {
        var json = new ObjectMapper();
        var results = new ArrayList<String>();
        for (String line : Files.readAllLines(Path.of(arguments[0]))) {
            results.add(json.writeValueAsString(new Twin().run(json.readTree(line))));
        }
        Files.write(Path.of(arguments[1]), results);
    }

    /** Returns what each record has caused. */
    List<Object> run(JsonNode test) {
        for (String word : test.get("program").asText().split(" ")) {
            add(word.split(":"));
        }
        var effects = new ArrayList<Object>();
        try (var driver = new TopologyTestDriver(builder.build(), settings(test.get("on_disk").asBoolean()))) {
            var out = driver.createOutputTopic("out", new StringDeserializer(), new StringDeserializer());
            List<? extends Metric> drops = driver.metrics().values().stream()
                .filter(it -> it.metricName().name().equals("dropped-records-total")).toList();
            long dropped = 0;
            for (JsonNode record : test.get("records")) {
                send(driver, record);
                long before = dropped;
                dropped = drops.stream().mapToLong(it -> ((Number) it.metricValue()).longValue()).sum();
                var results = out.readRecordsToList().stream().map(Twin::result).toList();
                effects.add(Map.of("results", results, "dropped", dropped - before));
            }
        }
        return effects;
    }

    static Properties settings(boolean onDisk) {
        var settings = new Properties();
        settings.put("application.id", "twin");
        settings.put("state.dir", "state");
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        // The driver commits after each record, which empties the caches anyway.
        settings.put("statestore.cache.max.bytes", 0);
        // By default, a left join looks for records without a partner only once in a second of the clock.
        settings.put(StreamsConfig.InternalConfig.EMIT_INTERVAL_MS_KSTREAMS_OUTER_JOIN_SPURIOUS_RESULTS_FIX, 0L);
        if (!onDisk) {
            settings.put("dsl.store.suppliers.class",
                org.apache.kafka.streams.state.BuiltInDslStoreSuppliers.InMemoryDslStoreSuppliers.class);
        }
        return settings;
    }

    static void send(TopologyTestDriver driver, JsonNode record) {
        var headers = new RecordHeaders();
        if (!record.get("header").isNull()) {
            headers.add("h", record.get("header").asText().getBytes(StandardCharsets.UTF_8));
        }
        var time = Instant.ofEpochMilli(record.get("time").asLong());
        driver.createInputTopic(record.get("topic").asText(), new StringSerializer(), new StringSerializer())
            .pipeInput(new TestRecord<>(record.get("key").textValue(), record.get("value").textValue(), headers, time));
        if (record.get("pause").asLong() > 0) {
            driver.advanceWallClockTime(Duration.ofMillis(record.get("pause").asLong()));
        }
    }

    static List<Object> result(TestRecord<String, String> record) {
        var headers = new StringJoiner(",");
        record.headers().forEach(header -> headers.add(header.key() + "=" + text(header)));
        return Arrays.asList(record.key(), record.value(), record.timestamp(), headers.toString(), null);
    }

    void add(String[] word) {
        switch (word[0]) {
            case "stream" -> streams.push(builder.<String, String>stream(word[1]).filter((k, v) -> v != null));
            case "plain_stream", "stream_with_tombstones" -> streams.push(builder.stream(word[1]));
            case "map" -> streams.push(streams.pop().mapValues(v -> v + "m"));
            case "filter" -> streams.push(streams.pop().filter((k, v) -> isKept(v)));
            case "flat_map" -> streams.push(streams.pop().flatMapValues(
                v -> LongStream.range(0, number(v) % 3).mapToObj(index -> v + "f" + index).toList()));
            case "with_key" -> streams.push(streams.pop().mapValues((k, v) -> k + v));
            case "key_by" -> streams.push(streams.pop().selectKey((k, v) -> newKey(v)));
            case "shuffle" -> streams.push(streams.pop().repartition());
            case "move" -> streams.push(streams.pop().selectKey((k, v) -> k));
            case "set_header" -> streams.push(streams.pop().processValues(SetHeader::new));
            case "with_info" -> streams.push(streams.pop().processValues(WithInfo::new));
            case "twice" -> streams.push(streams.peek());
            case "merge" -> streams.push(streams.pop().merge(streams.pop()));
            case "hopping" -> streams.push(hopping(word));
            case "session" -> streams.push(session(word));
            case "join", "left_join" -> streams.push(join(word));
            case "lookup", "lookup_newest" -> streams.push(streams.pop().leftJoin(tables.pop(), Twin::pair));
            case "lookup_by" -> streams.push(streams.pop().leftJoin(
                builder.<String, String>globalTable(word[1]), (k, v) -> newKey(v), Twin::pair));
            case "changes" -> streams.push(tables.pop().toStream());
            case "write", "write_with_tombstones" -> streams.pop().to("out");
            case "write_table" -> tables.pop().toStream().to("out");
            default -> tables.push(table(word));
        }
    }

    KTable<String, String> table(String[] word) {
        return switch (word[0]) {
            case "table" -> builder.table(word[1]);
            case "versioned_table" -> builder.table(word[1],
                Materialized.<String, String>as(Stores.persistentVersionedKeyValueStore(word[1], Duration.ofHours(1))));
            case "to_table", "to_table_with_tombstones" -> streams.pop().toTable();
            case "count" -> streams.pop().groupByKey(TEXTS).count().mapValues(count -> count.toString());
            case "sum" -> numbers().reduce(Twin::plus);
            case "min" -> numbers().reduce((a, b) -> Long.parseLong(b) < Long.parseLong(a) ? b : a);
            case "max" -> numbers().reduce((a, b) -> Long.parseLong(b) > Long.parseLong(a) ? b : a);
            case "reduce" -> streams.pop().groupByKey(TEXTS).reduce(Twin::append);
            case "fold" -> streams.pop().groupByKey(TEXTS).aggregate(() -> "", (k, v, sum) -> "(" + sum + v + ")");
            case "filter_rows" -> tables.pop().filter((k, v) -> isKept(v));
            case "map_rows" -> tables.pop().mapValues(v -> v + "m");
            case "join_rows" -> joinRows(word[1]);
            case "regroup" -> regroup(word[1]);
            default -> throw new IllegalArgumentException("unknown word " + word[0]);
        };
    }

    KGroupedStream<String, String> numbers() {
        return streams.pop().mapValues(v -> "" + number(v)).groupByKey(TEXTS);
    }

    KStream<String, String> hopping(String[] word) {
        var windows = TimeWindows.ofSizeAndGrace(ms(word[1]), ms(word[3])).advanceBy(ms(word[2]));
        return results(word[4], switch (word[5]) {
            case "count" -> streams.pop().groupByKey(TEXTS).windowedBy(windows).count();
            case "sum" -> numbers().windowedBy(windows).reduce(Twin::plus);
            default -> streams.pop().groupByKey(TEXTS).windowedBy(windows).reduce(Twin::append);
        });
    }

    KStream<String, String> session(String[] word) {
        var windows = SessionWindows.ofInactivityGapAndGrace(ms(word[1]), ms(word[2]));
        return results(word[3], switch (word[4]) {
            case "count" -> streams.pop().groupByKey(TEXTS).windowedBy(windows).count();
            case "sum" -> numbers().windowedBy(windows).reduce(Twin::plus);
            default -> streams.pop().groupByKey(TEXTS).windowedBy(windows).reduce(Twin::append);
        });
    }

    static KStream<String, String> results(String which, KTable<Windowed<String>, ?> sums) {
        if (which.equals("final")) {
            sums = sums.suppress(Suppressed.untilWindowCloses(Suppressed.BufferConfig.unbounded()));
        }
        return sums.toStream().map((it, sum) ->
            KeyValue.pair(it.key(), it.window().start() + ".." + it.window().end() + ":" + orNone(sum)));
    }

    KStream<String, String> join(String[] word) {
        KStream<String, String> right = streams.pop(), left = streams.pop();
        var around = JoinWindows.ofTimeDifferenceAndGrace(ms(word[2]), ms(word[3]));
        var windows = word[1].equals("after") ? around.before(Duration.ZERO) : around;
        return word[0].equals("join")
            ? left.join(right, Twin::pair, windows) : left.leftJoin(right, Twin::pair, windows);
    }

    KTable<String, String> joinRows(String kind) {
        KTable<String, String> right = tables.pop(), left = tables.pop();
        Function<String, String> foreignKey = v -> number(v) % 5 == 0 ? null : newKey(v);
        return switch (kind) {
            case "inner" -> left.join(right, Twin::pair);
            case "left" -> left.leftJoin(right, Twin::pair);
            case "outer" -> left.outerJoin(right, Twin::pair);
            case "foreign" -> left.join(right, foreignKey, Twin::pair);
            case "left_foreign" -> left.leftJoin(right, foreignKey, Twin::pair);
            default -> throw new IllegalArgumentException("unknown join " + kind);
        };
    }

    KTable<String, String> regroup(String sum) {
        var groups = tables.pop().groupBy((k, v) -> KeyValue.pair(newKey(v), v));
        return switch (sum) {
            case "count" -> groups.count().mapValues(count -> count.toString());
            case "sum" -> groups.aggregate(() -> "0",
                (k, v, all) -> plus(all, "" + number(v)), (k, v, all) -> plus(all, "-" + number(v)));
            default -> groups.aggregate(() -> "",
                (k, v, all) -> all + "[" + v + "]", (k, v, all) -> all.replace("[" + v + "]", ""));
        };
    }

    static class SetHeader extends ContextualFixedKeyProcessor<String, String, String> {
        @Override
        public void process(FixedKeyRecord<String, String> record) {
            var headers = new RecordHeaders(record.headers().toArray()).remove("h");
            context().forward(record.withHeaders(headers.add("h", record.value().getBytes(StandardCharsets.UTF_8))));
        }
    }

    static class WithInfo extends ContextualFixedKeyProcessor<String, String, String> {
        @Override
        public void process(FixedKeyRecord<String, String> record) {
            String topic = context().recordMetadata().get().topic(), header = text(record.headers().lastHeader("h"));
            context().forward(record.withValue(record.value() + "@" + topic + "@" + record.timestamp() + "@" + header));
        }
    }

    static String text(Header header) {
        return header == null ? NONE : new String(header.value(), StandardCharsets.UTF_8);
    }

    static Duration ms(String count) {
        return Duration.ofMillis(Long.parseLong(count));
    }

    static long number(String value) {
        return value.chars().sum();
    }

    static boolean isKept(String value) {
        return number(value) % 3 != 0;
    }

    static String newKey(String value) {
        return "k" + number(value) % 4;
    }

    static String plus(String a, String b) {
        return "" + (Long.parseLong(a) + Long.parseLong(b));
    }

    static String append(String sum, String value) {
        return sum + "+" + value;
    }

    static String pair(String left, String right) {
        return orNone(left) + "&" + orNone(right);
    }

    static String orNone(Object value) {
        return value == null ? NONE : value.toString();
    }
}
