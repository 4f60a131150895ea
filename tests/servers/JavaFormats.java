// Answers questions about Avro and Protobuf with their Java libraries: one line of JSON for each line of input.
// java_formats.py describes the questions.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.google.protobuf.CodedInputStream;
import com.google.protobuf.DescriptorProtos.FileDescriptorSet;
import com.google.protobuf.Descriptors.Descriptor;
import com.google.protobuf.Descriptors.FileDescriptor;
import com.google.protobuf.DynamicMessage;
import com.google.protobuf.util.JsonFormat;
import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import org.apache.avro.Conversions;
import org.apache.avro.NameValidator;
import org.apache.avro.Schema;
import org.apache.avro.data.TimeConversions;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericDatumReader;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.io.EncoderFactory;

public class JavaFormats {
    static final int HEADER_BYTES = 5;
    static final GenericData PLAIN = new GenericData(), LOGICAL = new GenericData();
    static final Map<String, FileDescriptor> FILES = new HashMap<>();
    static FileDescriptor file;

    public static void main(String[] arguments) throws Exception {
        List.of(
            new Conversions.DecimalConversion(), new Conversions.BigDecimalConversion(), new Conversions.UUIDConversion(),
            new TimeConversions.DateConversion(), new TimeConversions.TimeMillisConversion(),
            new TimeConversions.TimeMicrosConversion(), new TimeConversions.TimestampMillisConversion(),
            new TimeConversions.TimestampMicrosConversion(), new TimeConversions.TimestampNanosConversion(),
            new TimeConversions.LocalTimestampMillisConversion(), new TimeConversions.LocalTimestampMicrosConversion()
        ).forEach(LOGICAL::addLogicalTypeConversion);
        var mapper = new ObjectMapper();
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var output = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        for (String line; (line = input.readLine()) != null; ) {
            var question = mapper.readTree(line);
            var answer = new HashMap<String, Object>();
            if (question.has("files")) load(question.get("files").binaryValue());
            else if (question.has("schema")) avro(question, answer);
            else protobuf(question, answer);
            output.println(mapper.writeValueAsString(answer));
        }
    }

    /** Puts a result into the answer under `name`, or else its exception under `name_error`. */
    static <T> T attempt(Map<String, Object> answer, String name, Callable<T> work) {
        try {
            T result = work.call();
            answer.put(name, result.toString());
            return result;
        } catch (Exception | StackOverflowError error) {
            answer.put(name + "_error", error.toString());
            return null;
        }
    }

    static void avro(JsonNode question, Map<String, Object> answer) throws Exception {
        // As a consumer parses the schema of a registry.
        var parser = new Schema.Parser(NameValidator.NO_VALIDATION).setValidateDefaults(false);
        Schema schema = attempt(answer, "schema", () -> parser.parse(question.get("schema").asText()));
        if (schema == null) return;
        if (question.has("json")) {
            attempt(answer, "meant", () -> {
                var decoder = DecoderFactory.get().jsonDecoder(schema, question.get("json").asText());
                return avroJson(schema, new GenericDatumReader<>(schema, schema, PLAIN).read(null, decoder));
            });
        }
        if (question.has("record")) {
            byte[] record = question.get("record").binaryValue();
            attempt(answer, "read", () -> avroJson(schema, avroRead(schema, record, PLAIN)));
            attempt(answer, "shown", () -> String.valueOf(avroRead(schema, record, LOGICAL)));
        }
    }

    static Object avroRead(Schema schema, byte[] record, GenericData data) throws Exception {
        var decoder = DecoderFactory.get().binaryDecoder(record, HEADER_BYTES, record.length - HEADER_BYTES, null);
        Object value = new GenericDatumReader<>(schema, schema, data).read(null, decoder);
        if (!decoder.isEnd()) throw new IllegalStateException("bytes are left");
        return value;
    }

    static String avroJson(Schema schema, Object value) throws Exception {
        var text = new ByteArrayOutputStream();
        var encoder = EncoderFactory.get().jsonEncoder(schema, text);
        new GenericDatumWriter<>(schema, PLAIN).write(value, encoder);
        encoder.flush();
        return text.toString(StandardCharsets.UTF_8);
    }

    static void load(byte[] files) throws Exception {
        for (var proto : FileDescriptorSet.parseFrom(files).getFileList()) {
            var imports = proto.getDependencyList().stream().map(FILES::get).toArray(FileDescriptor[]::new);
            FILES.put(proto.getName(), file = FileDescriptor.buildFrom(proto, imports));
        }
    }

    static void protobuf(JsonNode question, Map<String, Object> answer) throws Exception {
        var types = JsonFormat.TypeRegistry.newBuilder().add(file.getMessageTypes()).build();
        var meant = attempt(answer, "meant", () -> {
            var builder = DynamicMessage.newBuilder(types.find(question.get("type").asText()));
            JsonFormat.parser().usingTypeRegistry(types).merge(question.get("json").asText(), builder);
            return builder.build();
        });
        if (!question.has("record")) return;
        var read = attempt(answer, "read", () -> {
            var record = CodedInputStream.newInstance(question.get("record").binaryValue());
            record.skipRawBytes(HEADER_BYTES);
            int indexes = record.readSInt32();
            Descriptor type = file.getMessageTypes().get(indexes == 0 ? 0 : record.readSInt32());
            while (--indexes > 0) type = type.getNestedTypes().get(record.readSInt32());
            return DynamicMessage.parseFrom(type, record);
        });
        // Both through bytes: only then does a field that is set to its default equal one that is not set.
        answer.put("same", meant != null && meant.getParserForType().parseFrom(meant.toByteString()).equals(read));
    }
}
