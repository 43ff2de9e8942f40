import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** A consumer with Java's default settings. It has the command line of ../python/with_defaults.py. */
public final class Defaults {
    public static void main(String[] arguments) {
        var settings = new HashMap<String, Object>();
        Arrays.stream(arguments).skip(2).map(text -> text.split("=", 2)).forEach(it -> settings.put(it[0], it[1]));
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            if (arguments[0].equals("first")) {
                var first = List.of(new TopicPartition("orders", 0));
                consumer.assign(first);
                consumer.seekToBeginning(first);
            } else {
                consumer.subscribe(List.of("orders"));
            }
            for (int left = Integer.parseInt(arguments[1]); left > 0; ) {
                var records = consumer.poll(Duration.ofMillis(100));
                records.forEach(record -> System.out.println(record.value()));
                left -= records.count();
            }
        }
    }
}
