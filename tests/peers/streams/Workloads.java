import static java.time.Duration.ZERO;
import static java.time.Duration.ofHours;
import static java.time.Duration.ofSeconds;

import java.io.BufferedReader;
import java.io.FileReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.Properties;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.Topology;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.JoinWindows;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Suppressed;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.processor.StateRestoreListener;

/**
 * The programs of `streams/examples/workloads.rs` for Kafka Streams. Arguments: workload, file of settings.
 *
 * <p>Each line of the standard input is the name of an application. It replaces the running one, so that a warm JVM
 * can be measured. An application prints `NAME began MILLIS` at its first record, or when its restore begins.
 */
public class Workloads implements StateRestoreListener {
    private final String app;
    private final AtomicBoolean hasBegun = new AtomicBoolean();

    private Workloads(String app) {
        this.app = app;
    }

    public static void main(String[] arguments) throws IOException {
        var settings = new Properties();
        settings.load(new FileReader(arguments[1]));
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        var names = new BufferedReader(new InputStreamReader(System.in));
        for (var name = names.readLine(); name != null; ) {
            var workloads = new Workloads(name);
            settings.put("application.id", name);
            try (var streams = new KafkaStreams(workloads.topology(arguments[0]), settings)) {
                streams.setGlobalStateRestoreListener(workloads);
                streams.setUncaughtExceptionHandler(error -> {
                    error.printStackTrace();
                    Runtime.getRuntime().halt(1);
                    return null;
                });
                streams.start();
                name = names.readLine();
            }
        }
    }

    private Topology topology(String workload) {
        var builder = new StreamsBuilder();
        KStream<String, String> in = builder.<String, String>stream(app + "-in").peek((key, value) -> begin());
        KStream<String, String> results = switch (workload) {
            case "word-count" -> in.flatMap((key, line) ->
                    Arrays.stream(line.split(" ")).map(word -> KeyValue.pair(word, "")).toList())
                .groupByKey(Grouped.as("words"))
                .count(Materialized.as("counts"))
                .toStream()
                .mapValues(count -> count.toString());
            case "sliding" -> in.groupByKey(Grouped.with(Serdes.String(), Serdes.String()))
                .windowedBy(TimeWindows.ofSizeWithNoGrace(ofSeconds(60)).advanceBy(ofSeconds(5)))
                .count(Materialized.as("counts"))
                .suppress(Suppressed.untilWindowCloses(Suppressed.BufferConfig.unbounded()))
                .toStream()
                .map((at, count) -> KeyValue.pair(at.key(), "{\"start\":" + at.window().start()
                    + ",\"end\":" + at.window().end() + ",\"value\":" + count + ",\"is_final\":true}"));
            case "join" -> in.join(
                builder.<String, String>stream(app + "-other"),
                (order, payment) -> order + " " + payment,
                JoinWindows.ofTimeDifferenceWithNoGrace(ofHours(1)).before(ZERO));
            case "restore" -> in.groupByKey()
                .count(Materialized.as("counts"))
                .toStream()
                .filter((key, count) -> count > 1)
                .mapValues(count -> count.toString());
            default -> throw new IllegalArgumentException("no workload is named " + workload);
        };
        results.to(app + "-out");
        return builder.build();
    }

    private void begin() {
        if (!hasBegun.get() && !hasBegun.getAndSet(true)) {
            System.out.println(app + " began " + System.currentTimeMillis());
        }
    }

    @Override
    public void onRestoreStart(TopicPartition partition, String store, long start, long end) {
        if (end > start) {
            begin();
        }
    }

    @Override
    public void onBatchRestored(TopicPartition partition, String store, long end, long records) {}

    @Override
    public void onRestoreEnd(TopicPartition partition, String store, long records) {}
}
