import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.time.LocalDate;
import java.time.LocalDateTime;
import java.time.LocalTime;
import java.time.ZoneOffset;
import java.time.format.DateTimeFormatter;
import java.time.temporal.ChronoUnit;
import java.util.*;
import java.util.stream.StreamSupport;
import org.apache.avro.*;
import org.apache.avro.generic.*;
import org.apache.avro.io.*;
import org.apache.avro.util.Utf8;
import org.apache.avro.util.internal.Accessor;

/** Java's side of tests/schemas/avro. Reads a pair of schemas from each line, and writes Avro's results. */
public class Twin {
    static final ObjectMapper JSON = new ObjectMapper();
    static final String[] TEXTS =
        {"", "int", "map", "string", "NaN", "AAAA", "A", "1970-01-01", "\u00e9\n\"\ud83d\ude00"};

    public static void main(String[] arguments) throws IOException {
        var results = new ArrayList<String>();
        for (String line : Files.readAllLines(Path.of(arguments[0]))) {
            results.add(JSON.writeValueAsString(run(JSON.readTree(line))));
        }
        Files.write(Path.of(arguments[1]), results);
    }

    static Map<String, Object> run(JsonNode pair) throws IOException {
        var result = new HashMap<String, Object>();
        Schema writer = parse(pair, "writer", result), reader = parse(pair, "reader", result);
        var records = new ArrayList<Object>();
        result.put("records", records);
        if (writer == null || reader == null) return result;
        result.put("compatible", isCompatible(reader, writer));
        result.put("hasLaterBranchDefault", hasLaterBranchDefault(reader, new HashSet<>()));
        var random = new Random(pair.get("seed").asLong());
        for (int index = 0; index < 4; index++) {
            Object value;
            try {
                value = generate(writer, random, 0);
            } catch (IllegalStateException endless) {
                continue;
            }
            byte[] written = write(writer, value, index % 2 == 1);
            var decoded = read(writer, writer, written);
            // Java overflows its stack if any record type must contain itself.
            if (decoded.containsValue("java.lang.StackOverflowError")) break;
            records.add(Map.of("written", written, "decoded", decoded, "resolved", read(writer, reader, written)));
        }
        return result;
    }

    /** Adds the printed schema or the error to `result`. Returns null for an invalid schema. */
    static Schema parse(JsonNode pair, String side, Map<String, Object> result) {
        try {
            var parser = new Schema.Parser(NameValidator.STRICT_VALIDATOR).setValidateDefaults(true);
            Schema schema = parser.parse(pair.get(side).asText());
            result.put(side, Map.of("printed", schema.toString()));
            return schema;
        } catch (RuntimeException | StackOverflowError invalid) {
            result.put(side, Map.of("error", invalid.toString()));
            return null;
        }
    }

    static boolean isCompatible(Schema reader, Schema writer) {
        try {
            var verdict = SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType();
            return verdict == SchemaCompatibility.SchemaCompatibilityType.COMPATIBLE;
        } catch (RuntimeException fieldMatchesTwice) {
            return false;
        }
    }

    /** Java accepts a default that is not of the first branch of a union, but may then read it as an earlier branch. */
    static boolean hasLaterBranchDefault(Schema schema, Set<String> seen) {
        return switch (schema.getType()) {
            case ARRAY -> hasLaterBranchDefault(schema.getElementType(), seen);
            case MAP -> hasLaterBranchDefault(schema.getValueType(), seen);
            case UNION -> schema.getTypes().stream().anyMatch(it -> hasLaterBranchDefault(it, seen));
            case RECORD -> seen.add(schema.getFullName()) && schema.getFields().stream().anyMatch(it ->
                usesLaterBranch(it.schema(), Accessor.defaultValue(it)) || hasLaterBranchDefault(it.schema(), seen));
            default -> false;
        };
    }

    static boolean usesLaterBranch(Schema schema, JsonNode value) {
        if (value == null) return false;
        var items = StreamSupport.stream(value.spliterator(), false);
        return switch (schema.getType()) {
            case ARRAY -> items.anyMatch(it -> usesLaterBranch(schema.getElementType(), it));
            case MAP -> items.anyMatch(it -> usesLaterBranch(schema.getValueType(), it));
            case UNION -> !schema.getTypes().get(0).isValidDefault(value)
                || usesLaterBranch(schema.getTypes().get(0), value);
            case RECORD -> schema.getFields().stream()
                .anyMatch(it -> usesLaterBranch(it.schema(), value.get(it.name())));
            default -> false;
        };
    }

    /** With `inBlocks`, arrays and maps are written in blocks that state their size. */
    static byte[] write(Schema schema, Object value, boolean inBlocks) throws IOException {
        // Confluent's serializers leave out the length if the whole schema is `bytes`.
        if (schema.getType() == Schema.Type.BYTES) {
            byte[] bytes = new byte[((ByteBuffer) value).remaining()];
            ((ByteBuffer) value).duplicate().get(bytes);
            return bytes;
        }
        var out = new ByteArrayOutputStream();
        var factory = new EncoderFactory().configureBlockSize(64);
        Encoder encoder = inBlocks ? factory.blockingBinaryEncoder(out, null) : factory.binaryEncoder(out, null);
        new GenericDatumWriter<>(schema).write(value, encoder);
        encoder.flush();
        return out.toByteArray();
    }

    /** Returns a record in the reader's schema, as JSON and as bytes. */
    static Map<String, Object> read(Schema writer, Schema reader, byte[] bytes) {
        var ordered = new GenericDatumReader<Object>(writer, reader, new GenericData().setFastReaderEnabled(false)) {
            /** The library's own array of doubles rounds them to floats. */
            @Override
            protected Object newArray(Object old, int size, Schema schema) {
                return new ArrayList<>();
            }

            @Override
            protected Object newMap(Object old, int size) {
                return new LinkedHashMap<>();
            }
        };
        try {
            if (writer.getType() == Schema.Type.BYTES) {
                var withLength = new ByteArrayOutputStream();
                EncoderFactory.get().directBinaryEncoder(withLength, null).writeBytes(bytes);
                bytes = withLength.toByteArray();
            }
            Object value = ordered.read(null, DecoderFactory.get().binaryDecoder(bytes, null));
            return Map.of("json", JSON.writeValueAsString(plain(reader, value)), "bytes", write(reader, value, false));
        } catch (IOException | RuntimeException | StackOverflowError error) {
            return Map.of("error", error.toString());
        }
    }

    static Object generate(Schema schema, Random random, int level) {
        if (level > 12) throw new IllegalStateException();
        String text = TEXTS[random.nextInt(TEXTS.length)];
        int count = level > 5 ? 0 : random.nextInt(4);
        double[] special = {Double.NaN, Double.NEGATIVE_INFINITY, -0.0, 3};
        double fraction = random.nextInt(4) == 0
            ? special[count] : Math.scalb(random.nextGaussian(), random.nextInt(200) - 100);
        switch (schema.getType()) {
            case NULL: return null;
            case BOOLEAN: return random.nextBoolean();
            case INT: return random.nextInt() >> random.nextInt(32);
            case LONG: return random.nextLong() >> random.nextInt(64);
            case FLOAT: return (float) fraction;
            case DOUBLE: return fraction;
            case STRING: return text;
            case ENUM: return new GenericData.EnumSymbol(schema, pick(schema.getEnumSymbols(), random));
            case UNION: return generate(pick(schema.getTypes(), random), random, level);
            case BYTES, FIXED:
                boolean isBytes = schema.getType() == Schema.Type.BYTES;
                if (schema.getLogicalType() instanceof LogicalTypes.Decimal type) {
                    var digits = new BigInteger(random.nextInt(200), random)
                        .mod(BigInteger.TEN.pow(type.getPrecision()));
                    var value = new BigDecimal(random.nextBoolean() ? digits : digits.negate(), type.getScale());
                    var conversion = new Conversions.DecimalConversion();
                    return isBytes ? conversion.toBytes(value, schema, type) : conversion.toFixed(value, schema, type);
                }
                byte[] bytes = new byte[isBytes ? count : schema.getFixedSize()];
                random.nextBytes(bytes);
                return isBytes ? ByteBuffer.wrap(bytes) : new GenericData.Fixed(schema, bytes);
            case ARRAY:
                var items = new ArrayList<>();
                while (count-- > 0) items.add(generate(schema.getElementType(), random, level + 1));
                return items;
            case MAP:
                var entries = new LinkedHashMap<>();
                while (count-- > 0) {
                    entries.put(pick(List.of(TEXTS), random), generate(schema.getValueType(), random, level + 1));
                }
                return entries;
            default:
                var record = new GenericData.Record(schema);
                for (var field : schema.getFields()) {
                    record.put(field.pos(), generate(field.schema(), random, level + 1));
                }
                return record;
        }
    }

    static <T> T pick(List<T> choices, Random random) {
        return choices.get(random.nextInt(choices.size()));
    }

    /** Returns a value in Flowstone's JSON, but with a wrapper around every branch of a union except null. */
    static Object plain(Schema schema, Object value) throws IOException {
        String logical = schema.getLogicalType() == null ? "" : schema.getLogicalType().getName();
        switch (schema.getType()) {
            case INT, LONG: return time(logical, ((Number) value).longValue());
            case STRING:
                var utf8 = (Utf8) value;
                return StandardCharsets.UTF_8.newDecoder()
                    .decode(ByteBuffer.wrap(utf8.getBytes(), 0, utf8.getByteLength())).toString();
            case ENUM: return value.toString();
            case BYTES, FIXED:
                var buffer = value instanceof GenericFixed fixed
                    ? ByteBuffer.wrap(fixed.bytes()) : ((ByteBuffer) value).duplicate();
                if (logical.equals("decimal")) {
                    return new Conversions.DecimalConversion().fromBytes(buffer, schema, schema.getLogicalType());
                }
                if (logical.equals("uuid")) {
                    return new Conversions.UUIDConversion().fromFixed((GenericFixed) value, schema, null).toString();
                }
                if ("duration".equals(schema.getProp("logicalType")) && buffer.remaining() == 12) {
                    var period = new Conversions.DurationConversion().fromFixed((GenericFixed) value, schema, null);
                    return Map.of(
                        "months", period.getMonths(), "days", period.getDays(), "milliseconds", period.getMillis());
                }
                return buffer;
            case UNION:
                Schema branch = schema.getTypes().get(GenericData.get().resolveUnion(schema, value));
                return value == null ? null : Map.of(branch.getFullName(), plain(branch, value));
            case ARRAY:
                var items = new ArrayList<>();
                for (Object item : (Collection<?>) value) items.add(plain(schema.getElementType(), item));
                return items;
            case MAP:
                var entries = new LinkedHashMap<>();
                for (var it : ((Map<?, ?>) value).entrySet()) {
                    entries.put(it.getKey().toString(), plain(schema.getValueType(), it.getValue()));
                }
                return entries;
            case RECORD:
                var fields = new LinkedHashMap<>();
                for (var field : schema.getFields()) {
                    fields.put(field.name(), plain(field.schema(), ((GenericRecord) value).get(field.pos())));
                }
                return fields;
            default: return value;
        }
    }

    /** Returns the number itself if it is no time, or one that RFC 3339 cannot write. */
    static Object time(String logical, long value) {
        if (logical.isEmpty()) return value;
        if (logical.equals("date")) {
            var date = LocalDate.ofEpochDay(value);
            return date.getYear() < 0 || date.getYear() > 9999 ? value : date.toString();
        }
        var unit = ChronoUnit.valueOf(logical.substring(logical.lastIndexOf('-') + 1).toUpperCase(Locale.ROOT));
        String pattern = "HH:mm:ss." + "S".repeat(unit == ChronoUnit.MILLIS ? 3 : unit == ChronoUnit.MICROS ? 6 : 9);
        var at = LocalDateTime.ofInstant(Instant.EPOCH.plus(value, unit), ZoneOffset.UTC);
        if (logical.startsWith("time-")) {
            LocalTime time = at.toLocalTime();
            return at.toLocalDate().equals(LocalDate.EPOCH) ? time.format(DateTimeFormatter.ofPattern(pattern)) : value;
        }
        if (at.getYear() < 0 || at.getYear() > 9999) return value;
        return at.format(DateTimeFormatter.ofPattern("uuuu-MM-dd'T'" + pattern)) + (logical.startsWith("local")
            ? "" : "Z");
    }
}
