import java.io.PrintWriter;
import java.nio.file.Files;
import java.nio.file.Path;

import com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.runtime.minicluster.MiniCluster;
import org.apache.flink.runtime.minicluster.MiniClusterConfiguration;
import org.apache.flink.table.api.TableEnvironment;
import org.apache.flink.table.api.TableResult;

/**
 * Runs scripts of Flink SQL in streaming mode, on one cluster within this JVM. Arguments: parallelism, checkpoint directory.
 *
 * <p>Each line of stdin names a script. The rows of its last statement go to `SCRIPT.rows`, each as a JSON array of the kind
 * of change and the values. Then the name is printed. Any error ends the program.
 */
public class Scripts {
    private static final String LOOPBACK = "127.0.0.1";

    public static void main(String[] arguments) {
        try {
            var settings = settings(arguments[0], arguments[1]);
            var cluster = new MiniCluster(new MiniClusterConfiguration.Builder()
                .setConfiguration(settings)
                .setCommonBindAddress(LOOPBACK)
                .setNumSlotsPerTaskManager(Integer.parseInt(arguments[0]))
                .build());
            cluster.start();
            settings.setString("execution.target", "remote");
            settings.setString("rest.port", Integer.toString(cluster.getRestAddress().get().getPort()));
            for (String script; (script = IO.readln()) != null; IO.println(script)) {
                run(script, settings);
            }
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            for (var cause = error; cause != null; cause = cause.getCause()) {
                System.err.println(cause);
            }
            System.exit(1);
        }
    }

    private static void run(String script, Configuration settings) throws Exception {
        var tables = TableEnvironment.create(new Configuration(settings));
        TableResult result = null;
        for (String statement : Files.readString(Path.of(script)).split(";\n")) {
            result = tables.executeSql(statement);
        }
        var json = new ObjectMapper();
        try (var rows = result.collect(); var file = new PrintWriter(script + ".rows")) {
            while (rows.hasNext()) {
                var row = rows.next();
                var line = json.createArrayNode().add(row.getKind().shortString());
                for (int column = 0; column < row.getArity(); column++) {
                    var value = row.getField(column);
                    line.addPOJO(value == null || value instanceof Number ? value : value.toString());
                }
                file.println(json.writeValueAsString(line));
            }
        }
    }

    private static Configuration settings(String parallelism, String checkpoints) {
        var settings = new Configuration();
        settings.setString("parallelism.default", parallelism);
        settings.setString("pipeline.object-reuse", "true");
        settings.setString("table.local-time-zone", "UTC");
        settings.setString("execution.checkpointing.interval", "10s");
        settings.setString("execution.checkpointing.dir", checkpoints);
        // An error ends the job, so that a restart cannot hide it.
        settings.setString("restart-strategy.type", "none");
        settings.setString("rest.bind-port", "0");
        for (String key : new String[] {"rest.address", "rest.bind-address", "jobmanager.rpc.address",
                "jobmanager.bind-host", "taskmanager.host", "taskmanager.bind-host"}) {
            settings.setString(key, LOOPBACK);
        }
        return settings;
    }
}
