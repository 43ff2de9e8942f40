import java.util.Scanner;
import org.apache.spark.sql.SparkSession;

/** Runs each line of its input on the REST catalog at the URL in its argument, and prints the first row. */
public class SparkSql {
    public static void main(String[] arguments) {
        var spark = SparkSession.builder()
            .master("local[1]")
            .config("spark.ui.enabled", false)
            .config("spark.sql.shuffle.partitions", 1)
            .config("spark.sql.extensions", "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions")
            .config("spark.sql.defaultCatalog", "lake")
            .config("spark.sql.catalog.lake", "org.apache.iceberg.spark.SparkCatalog")
            .config("spark.sql.catalog.lake.type", "rest")
            .config("spark.sql.catalog.lake.uri", arguments[0])
            .config("spark.sql.catalog.lake.cache-enabled", false)
            .getOrCreate();
        for (var input = new Scanner(System.in); input.hasNextLine(); ) {
            var rows = spark.sql(input.nextLine()).collectAsList();
            System.out.println(rows.isEmpty() ? "" : rows.get(0).mkString(" "));
        }
    }
}
