import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.ShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;
import sun.misc.Signal;

/** The modes `accept`, `work` and `end` of the common command line (see ../../README.md) with the share consumer. */
public final class ShareClient {
    private static final Duration POLL = Duration.ofMillis(100);
    private static final Map<String, String> options = new HashMap<>();
    // When each record with the value `renew` was first returned, by key. A poll returns a renewed record again.
    private static final Map<String, Long> renewedSince = new HashMap<>();
    private static volatile boolean stopped;

    public static void main(String[] arguments) throws InterruptedException {
        Arrays.stream(arguments).skip(1).map(text -> text.split("=", 2)).forEach(pair -> options.put(pair[0], pair[1]));
        Signal.handle(new Signal("TERM"), signal -> stopped = true);
        switch (arguments[0]) {
            case "accept" -> accept();
            case "work" -> work();
            case "end" -> end();
            default -> throw new IllegalArgumentException(arguments[0]);
        }
    }

    private static void accept() {
        try (var consumer = subscribed(Map.of())) {
            while (!stopped) {
                for (var record : consumer.poll(POLL)) {
                    report("record", record.partition(), record.offset(), record.key(), record.value());
                }
            }
            // Closing alone would release the records of the last poll.
            consumer.commitSync();
        }
    }

    private static void work() throws InterruptedException {
        try (var consumer = subscribed(Map.of("share.acknowledgement.mode", "explicit"))) {
            while (!stopped) {
                var records = consumer.poll(POLL);
                if (records.isEmpty()) {
                    continue;
                }
                for (var record : records) {
                    report("job", record.partition(), record.offset(),
                            record.deliveryCount().get(), System.currentTimeMillis());
                }
                Thread.sleep(Long.parseLong(options.get("pause")));
                var accepted = new ArrayList<ConsumerRecord<String, String>>();
                for (var record : records) {
                    var outcome = outcome(record);
                    consumer.acknowledge(record, outcome);
                    if (outcome == AcknowledgeType.ACCEPT) {
                        accepted.add(record);
                    }
                }
                var errors = new HashMap<Integer, Optional<?>>();
                consumer.commitSync().forEach((partition, error) -> errors.put(partition.partition(), error));
                for (var record : accepted) {
                    if (Optional.empty().equals(errors.get(record.partition()))) {
                        report("confirmed", record.partition(), record.offset());
                    }
                }
            }
        }
    }

    private static void end() {
        while (!stopped) {
            try (var consumer = subscribed(Map.of("share.acknowledgement.mode", "explicit"))) {
                workUntilEnd(consumer);
            }
        }
    }

    private static void workUntilEnd(ShareConsumer<String, String> consumer) {
        int left = Integer.parseInt(options.get("jobs"));
        while (!stopped) {
            for (var record : consumer.poll(POLL)) {
                if (record.value().equals("poison") || left-- == 0) {
                    report("ended", record.value());
                    if (options.get("by").equals("crash")) {
                        Runtime.getRuntime().halt(3);
                    } else if (options.get("by").equals("release")) {
                        consumer.acknowledge(record, AcknowledgeType.RELEASE);
                    }
                    return;
                }
                report("ran", record.value());
                consumer.acknowledge(record, AcknowledgeType.ACCEPT);
            }
        }
    }

    private static AcknowledgeType outcome(ConsumerRecord<String, String> record) {
        return switch (record.value()) {
            case "reject" -> AcknowledgeType.REJECT;
            case "release" -> AcknowledgeType.RELEASE;
            case "retry" -> record.deliveryCount().get() == 1 ? AcknowledgeType.RELEASE : AcknowledgeType.ACCEPT;
            case "renew" -> {
                long now = System.currentTimeMillis();
                long held = now - renewedSince.computeIfAbsent(record.key(), key -> now);
                yield held < Long.parseLong(options.get("hold")) ? AcknowledgeType.RENEW : AcknowledgeType.ACCEPT;
            }
            default -> AcknowledgeType.ACCEPT;
        };
    }

    private static ShareConsumer<String, String> subscribed(Map<String, Object> more) {
        var settings = new HashMap<>(more);
        settings.put("bootstrap.servers", options.get("bootstrap"));
        settings.put("group.id", options.get("group"));
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(options.get("topic")));
        return consumer;
    }

    private static void report(Object... words) {
        System.out.println(Arrays.stream(words).map(String::valueOf).collect(Collectors.joining(" ")));
    }
}
