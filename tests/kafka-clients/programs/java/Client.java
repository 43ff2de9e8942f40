import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.Producer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import sun.misc.Signal;

/** The common command line (see ../../README.md) with Kafka's Java client. */
public final class Client {
    private static final int RECORDS_PER_TRANSACTION = 10;
    private static final Map<String, String> options = new HashMap<>();
    private static volatile boolean stopped;

    public static void main(String[] arguments) {
        Arrays.stream(arguments).skip(1).map(text -> text.split("=", 2)).forEach(pair -> options.put(pair[0], pair[1]));
        Signal.handle(new Signal("TERM"), signal -> stopped = true);
        var topic = options.get("topic");
        switch (arguments[0]) {
            case "produce" -> produce(topic);
            case "consume" -> consume(topic);
            case "own" -> own(topic);
            case "read" -> read(new TopicPartition(topic, 0));
            case "copy" -> copy(new TopicPartition(topic, 0));
            default -> throw new IllegalArgumentException(arguments[0]);
        }
    }

    private static void produce(String topic) {
        try (var producer = newProducer(Map.of("compression.type", options.get("codec")))) {
            for (var line : inputLines()) {
                var words = line.split(" ");
                var record = new ProducerRecord<>(topic, words[0], words[1]);
                record.headers().add("origin", "check".getBytes());
                producer.send(record, (sent, error) -> {
                    if (error != null) {
                        error.printStackTrace();
                        System.exit(1);
                    }
                    report("sent", sent.partition(), sent.offset(), record.key());
                });
            }
            producer.flush();
        }
    }

    private static void consume(String topic) {
        try (var consumer = newConsumer(Map.of("auto.commit.interval.ms", 200))) {
            consumer.subscribe(List.of(topic));
            while (!stopped) {
                Calls.poll(consumer).forEach(Client::show);
            }
        }
    }

    private static void own(String topic) {
        try (var consumer = newConsumer(Map.of())) {
            consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                    showChange("took", partitions);
                }

                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
                    showChange("gave", partitions);
                }

                public void onPartitionsLost(Collection<TopicPartition> partitions) {
                    showChange("lost", partitions);
                }
            });
            while (!stopped) {
                Calls.poll(consumer);
            }
        }
    }

    private static void showChange(String change, Collection<TopicPartition> partitions) {
        var words = new ArrayList<Object>(List.of(change, ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now())));
        partitions.forEach(partition -> words.add(partition.partition()));
        report(words.toArray());
    }

    private static void read(TopicPartition partition) {
        try (var consumer = newConsumer(Map.of("enable.auto.commit", false))) {
            consumer.assign(List.of(partition));
            consumer.seekToBeginning(List.of(partition));
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            while (consumer.position(partition) < end) {
                Calls.poll(consumer).forEach(Client::show);
            }
        }
    }

    private static void copy(TopicPartition source) {
        try (var producer = newProducer(Map.of("transactional.id", options.get("id")));
                var consumer = newConsumer(Map.of("enable.auto.commit", false, "max.poll.records", 1))) {
            producer.initTransactions();
            consumer.subscribe(List.of(source.topic()));
            var records = new ArrayList<ConsumerRecord<String, String>>();
            for (var command : inputLines()) {
                if (command.equals("begin")) {
                    while (records.size() < RECORDS_PER_TRANSACTION) {
                        Calls.poll(consumer).forEach(records::add);
                    }
                    producer.beginTransaction();
                    for (var record : records) {
                        producer.send(new ProducerRecord<>(options.get("to"), record.key(), record.value()));
                    }
                    producer.flush();
                    var next = new OffsetAndMetadata(records.get(records.size() - 1).offset() + 1);
                    Calls.sendOffsets(producer, Map.of(source, next), consumer, options.get("group"));
                } else if (command.equals("commit")) {
                    producer.commitTransaction();
                    records.clear();
                } else {
                    producer.abortTransaction();
                }
                report("done");
            }
        }
    }

    private static Producer<String, String> newProducer(Map<String, Object> more) {
        var settings = withGiven(more);
        settings.put("bootstrap.servers", options.get("bootstrap"));
        settings.put("enable.idempotence", true);
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    private static Consumer<String, String> newConsumer(Map<String, Object> more) {
        var settings = withGiven(more);
        settings.put("bootstrap.servers", options.get("bootstrap"));
        settings.put("group.id", options.get("group"));
        settings.put("group.protocol", options.get("protocol"));
        settings.put("isolation.level", options.get("isolation"));
        settings.put("auto.offset.reset", "earliest");
        if (options.get("protocol").equals("classic")) {
            settings.putIfAbsent("session.timeout.ms", 10000);
            settings.put("heartbeat.interval.ms", 500);
        }
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    private static Map<String, Object> withGiven(Map<String, Object> settings) {
        var all = new HashMap<>(settings);
        options.keySet().stream().filter(name -> name.contains(".")).forEach(name -> all.put(name, options.get(name)));
        return all;
    }

    private static Iterable<String> inputLines() {
        return new BufferedReader(new InputStreamReader(System.in)).lines()::iterator;
    }

    private static void show(ConsumerRecord<String, String> record) {
        report("record", record.partition(), record.offset(), record.key(), record.value());
    }

    private static void report(Object... words) {
        System.out.println(Arrays.stream(words).map(String::valueOf).collect(Collectors.joining(" ")));
    }
}
