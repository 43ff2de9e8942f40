import java.net.InetSocketAddress;
import java.util.Map;
import org.apache.hadoop.conf.Configuration;
import org.apache.iceberg.CatalogUtil;
import org.apache.iceberg.rest.RESTCatalogAdapter;
import org.apache.iceberg.rest.RESTCatalogServlet;
import org.eclipse.jetty.ee10.servlet.ServletContextHandler;
import org.eclipse.jetty.server.Server;

/** Serves Iceberg's reference implementation of the REST API on loopback. Arguments: PORT WAREHOUSE. */
public class RestCatalog {
    public static void main(String[] arguments) throws Exception {
        String folder = arguments[1];
        var settings =
            Map.of("type", "jdbc", "uri", "jdbc:sqlite:" + folder + ".db", "clients", "1", "warehouse", folder);
        var catalog = CatalogUtil.buildIcebergCatalog("lake", settings, new Configuration());
        var routes = new ServletContextHandler();
        routes.addServlet(new RESTCatalogServlet(new RESTCatalogAdapter(catalog)), "/*");
        var server = new Server(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])));
        server.setHandler(routes);
        server.start();
    }
}
