import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.runtime.state.StateSnapshotContext;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.operators.AbstractStreamOperator;
import org.apache.flink.streaming.api.operators.OneInputStreamOperator;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.producer.ProducerRecord;

/**
 * Counts the words of `lines` into `counts`. Arguments: bootstrap servers, checkpoint directory.
 * `-Drestore=CHECKPOINT` continues from a checkpoint. `-Dfreeze=true` turns on {@link Freeze}.
 */
public class FlinkWordCount {
    public static void main(String[] arguments) throws Exception {
        var source = KafkaSource.<String>builder()
            .setBootstrapServers(arguments[0])
            .setTopics("lines")
            .setGroupId("word-count")
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        var sink = KafkaSink.<Tuple2<String, Long>>builder()
            .setBootstrapServers(arguments[0])
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("word-count")
            // Flink's default of one hour is above the broker's limit, in Kafka too.
            .setProperty("transaction.timeout.ms", "900000")
            .setRecordSerializer((count, context, time) ->
                new ProducerRecord<>("counts", count.f0.getBytes(UTF_8), count.f1.toString().getBytes(UTF_8)))
            .build();

        var environment = StreamExecutionEnvironment.createLocalEnvironment(1, settings(arguments[1]));
        var counts = environment.fromSource(source, WatermarkStrategy.noWatermarks(), "lines")
            .flatMap(FlinkWordCount::split, Types.<Tuple2<String, Long>>TUPLE(Types.STRING, Types.LONG))
            .keyBy(count -> count.f0)
            .sum(1);
        counts.transform("freeze", counts.getType(), new Freeze<>()).sinkTo(sink);
        environment.execute();
    }

    private static void split(String line, Collector<Tuple2<String, Long>> words) {
        for (String word : line.split(" ")) {
            words.collect(Tuple2.of(word, 1L));
        }
    }

    private static Configuration settings(String checkpoints) {
        var settings = new Configuration();
        settings.setString("execution.checkpointing.interval", "2s");
        settings.setString("execution.checkpointing.dir", checkpoints);
        // An error ends the program, so that a restart cannot hide it.
        settings.setString("restart-strategy.type", "none");
        settings.setString("rest.bind-address", "127.0.0.1");
        settings.setString("jobmanager.bind-host", "127.0.0.1");
        settings.setString("taskmanager.bind-host", "127.0.0.1");
        if (System.getProperty("restore") != null) {
            settings.setString("execution.state-recovery.path", System.getProperty("restore"));
        }
        return settings;
    }

    /**
     * Blocks the sink's thread after the first checkpoint that has records, and prints that checkpoint's number.
     * The checkpoint completes in other threads, but the sink never commits its transaction.
     */
    static class Freeze<T> extends AbstractStreamOperator<T> implements OneInputStreamOperator<T, T> {
        private boolean hasRecords;

        @Override
        public void processElement(StreamRecord<T> record) {
            hasRecords = true;
            output.collect(record);
        }

        @Override
        public void snapshotState(StateSnapshotContext context) {
            if (hasRecords && Boolean.getBoolean("freeze")) {
                System.out.println(context.getCheckpointId());
                getContainingTask().getMailboxExecutorFactory().createExecutor(-1)
                    .execute(() -> Thread.sleep(Long.MAX_VALUE), "freeze");
            }
        }
    }
}
