import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.HashMap;
import java.util.Map;
import org.apache.avro.io.BinaryDecoder;
import org.apache.avro.io.DecoderFactory;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.data.SchemaAndValue;
import org.apache.kafka.connect.data.SchemaBuilder;
import org.apache.kafka.connect.data.Struct;
import org.apache.kafka.connect.errors.DataException;
import org.apache.kafka.connect.storage.Converter;

/**
 * Decodes flat Avro records by the settings `schema.ID`. It stands in for Confluent's converter, which is not on Maven
 * Central.
 */
public class AvroConverter implements Converter {
    private final Map<Integer, Schema> schemas = new HashMap<>();
    private BinaryDecoder decoder;

    @Override
    public void configure(Map<String, ?> settings, boolean isKey) {
        for (int id = 1; settings.get("schema." + id) instanceof String text; id++) {
            var struct = SchemaBuilder.struct();
            for (var field : new org.apache.avro.Schema.Parser().parse(text).getFields()) {
                struct.field(field.name(), switch (field.schema().getType()) {
                    case INT -> Schema.OPTIONAL_INT32_SCHEMA;
                    case LONG -> Schema.OPTIONAL_INT64_SCHEMA;
                    default -> Schema.OPTIONAL_STRING_SCHEMA;
                });
            }
            schemas.put(id, struct.build());
        }
    }

    @Override
    public SchemaAndValue toConnectData(String topic, byte[] value) {
        var struct = new Struct(schemas.get(ByteBuffer.wrap(value).getInt(1)));
        decoder = DecoderFactory.get().binaryDecoder(value, 5, value.length - 5, decoder);
        try {
            for (var field : struct.schema().fields()) {
                switch (field.schema().type()) {
                    case INT32 -> struct.put(field, decoder.readInt());
                    case INT64 -> struct.put(field, decoder.readLong());
                    default -> struct.put(field, decoder.readString());
                }
            }
        } catch (IOException error) {
            throw new DataException(error);
        }
        return new SchemaAndValue(struct.schema(), struct);
    }

    @Override
    public byte[] fromConnectData(String topic, Schema schema, Object value) {
        throw new UnsupportedOperationException("only for sinks");
    }
}
