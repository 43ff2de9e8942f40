import java.nio.ByteBuffer;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Writes records at a steady rate to all partitions in turn, and reads them in one rack.
 *
 * <p>The arguments are BOOTSTRAP TOPIC RACK RECORDS RATE SIZE LINGER_MS. At the end it prints `write SENT TOOK` and
 * `read SENT TOOK` for each record, in microseconds, and `all done` on stderr. It stays connected until its input ends.
 */
public class Timed {
    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        String bootstrap = arguments[0], topic = arguments[1];
        int records = Integer.parseInt(arguments[3]), rate = Integer.parseInt(arguments[4]);
        // Five requests are under way at most, and each waits for a parcel. So they must be large, and evenly spaced.
        Map<String, Object> writing = Map.of("bootstrap.servers", bootstrap, "batch.size", 1_000_000, "linger.ms", arguments[6],
            "buffer.memory", 256 << 20);
        var producer = new KafkaProducer<>(writing, new ByteArraySerializer(), new ByteArraySerializer());
        Map<String, Object> reading = Map.of("bootstrap.servers", bootstrap, "client.rack", arguments[2],
            "auto.offset.reset", "earliest");
        var consumer = new KafkaConsumer<>(reading, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var partitions = producer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList();
        consumer.assign(partitions);

        StringBuffer writes = new StringBuffer(), reads = new StringBuffer();
        var reader = new Thread(() -> {
            for (int count = 0; count < records; ) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    note(reads, "read", ByteBuffer.wrap(record.value()).getLong());
                    count++;
                }
            }
        });
        reader.start();
        var value = new byte[Integer.parseInt(arguments[5])];
        new Random(1).nextBytes(value);
        long began = System.nanoTime();
        for (int number = 0; number < records; number++) {
            long early = began + number * 1_000_000_000L / rate - System.nanoTime();
            if (early > 0) {
                LockSupport.parkNanos(Math.max(early, 1_000_000));
            }
            long sent = now();
            var stamped = ByteBuffer.wrap(value.clone()).putLong(sent).array();
            producer.send(new ProducerRecord<>(topic, number % partitions.size(), null, stamped), (stored, error) -> {
                if (error != null) {
                    fail(error);
                }
                note(writes, "write", sent);
            });
        }
        producer.flush();
        reader.join();
        System.out.append(writes).append(reads).flush();
        System.err.println("all done");
        System.in.readAllBytes();
        System.exit(0);
    }

    private static void note(StringBuffer lines, String kind, long sent) {
        lines.append(kind + " " + sent + " " + (now() - sent) + "\n");
    }

    private static long now() {
        return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
