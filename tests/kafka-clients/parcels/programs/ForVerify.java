import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.Base64;
import java.util.HashSet;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Writes and reads records for `flowstone verify --with`. The argument is `bootstrap.servers`. */
public class ForVerify {
    private record Start(TopicPartition partition, long offset) {}

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "batch.size", 1_000_000, "linger.ms", 100);
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        var starts = new ConcurrentLinkedQueue<Start>();
        new Thread(() -> read(arguments[0], starts)).start();
        var orders = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = orders.readLine()) != null; ) {
            var words = line.split(" ");
            if (words[0].equals("read")) {
                starts.add(new Start(new TopicPartition(words[1], Integer.parseInt(words[2])), Long.parseLong(words[3])));
                continue;
            }
            var value = Base64.getDecoder().decode(words[4]);
            producer.send(new ProducerRecord<>(words[2], Integer.parseInt(words[3]), null, value), (stored, error) -> {
                boolean isKnown = error == null && stored.hasOffset();
                System.out.println(isKnown ? "stored " + words[1] + " " + stored.offset() : "unknown " + words[1]);
            });
        }
        System.exit(0);
    }

    private static void read(String bootstrap, Queue<Start> starts) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "isolation.level", "read_committed",
            "auto.offset.reset", "none");
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var assigned = new HashSet<TopicPartition>();
        while (true) {
            for (Start start; (start = starts.poll()) != null; ) {
                assigned.add(start.partition());
                consumer.assign(assigned);
                consumer.seek(start.partition(), start.offset());
            }
            if (assigned.isEmpty()) {
                LockSupport.parkNanos(10_000_000);
                continue;
            }
            for (var record : consumer.poll(Duration.ofMillis(50))) {
                var value = Base64.getEncoder().encodeToString(record.value());
                System.out.println("record " + record.partition() + " " + record.offset() + " " + value);
            }
        }
    }
}
