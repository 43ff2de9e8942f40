// Runs each input line as a statement of CQL. Prints its rows, with `|` between the columns, and then `done`.

import com.datastax.driver.core.Cluster;
import com.datastax.driver.core.Row;
import java.util.Scanner;
import java.util.StringJoiner;

public class Cql {
    public static void main(String[] arguments) {
        var builder = Cluster.builder().addContactPoint("127.0.0.1").withPort(Integer.parseInt(arguments[0]));
        try (var cluster = builder.withoutMetrics().build(); var session = cluster.connect()) {
            for (var input = new Scanner(System.in); input.hasNextLine(); ) {
                var output = new StringBuilder();
                for (Row row : session.execute(input.nextLine())) {
                    var line = new StringJoiner("|", "", "\n");
                    for (int column = 0; column < row.getColumnDefinitions().size(); column++) {
                        line.add(row.isNull(column) ? "" : row.getObject(column).toString());
                    }
                    output.append(line);
                }
                System.out.println(output + "done");
            }
        }
    }
}
