import static org.apache.spark.sql.functions.col;
import static org.apache.spark.sql.functions.window;

import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.Trigger;

/**
 * Counts the clicks in `events` by page and window, and writes "SECOND PAGE COUNT" to `windows`.
 * Arguments: bootstrap servers, checkpoint directory.
 */
public class SparkWindows {
    public static void main(String[] arguments) throws Exception {
        var spark = SparkSession.builder()
            .master("local[2]")
            .config("spark.ui.enabled", false)
            .config("spark.sql.shuffle.partitions", 2)
            .getOrCreate();
        spark.readStream().format("kafka")
            .option("kafka.bootstrap.servers", arguments[0])
            .option("subscribe", "events")
            .option("startingOffsets", "earliest")
            .load()
            .where("string(value) = 'click'")
            .withWatermark("timestamp", "1 second")
            .groupBy(window(col("timestamp"), "5 seconds"), col("key"))
            .count()
            .selectExpr("concat_ws(' ', string(unix_seconds(window.start)), string(key), string(count)) AS value")
            .writeStream().format("kafka")
            .option("kafka.bootstrap.servers", arguments[0])
            .option("topic", "windows")
            .option("checkpointLocation", arguments[1])
            .trigger(Trigger.ProcessingTime("500 milliseconds"))
            .start()
            .awaitTermination();
    }
}
