// An application with Eventuate Tram. outboxes.py says what the commands do.

import io.eventuate.common.flyway.ScriptExecutor;
import io.eventuate.common.id.ApplicationIdGenerator;
import io.eventuate.common.jdbc.EventuateCommonJdbcOperations;
import io.eventuate.common.jdbc.EventuateJdbcOperationsUtils;
import io.eventuate.common.jdbc.EventuateSchema;
import io.eventuate.common.jdbc.OutboxPartitioningSpec;
import io.eventuate.common.jdbc.sqldialect.PostgresDialect;
import io.eventuate.common.json.mapper.JSonMapper;
import io.eventuate.common.spring.jdbc.EventuateSpringJdbcStatementExecutor;
import io.eventuate.messaging.kafka.basic.consumer.DefaultKafkaConsumerFactory;
import io.eventuate.messaging.kafka.basic.consumer.EventuateKafkaConsumerConfigurationProperties;
import io.eventuate.messaging.kafka.consumer.MessageConsumerKafkaImpl;
import io.eventuate.tram.consumer.kafka.EventuateTramKafkaMessageConsumer;
import io.eventuate.tram.messaging.common.MessageInterceptor;
import io.eventuate.tram.messaging.producer.MessageBuilder;
import io.eventuate.tram.messaging.producer.common.MessageProducerImpl;
import io.eventuate.tram.messaging.producer.jdbc.MessageProducerJdbcImpl;
import java.util.Map;
import java.util.Scanner;
import java.util.Set;
import java.util.UUID;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;

public class EventuateTram {
    public static class Event {
        public String topic;
        public String payload;
        public Map<String, String> headers;
    }

    public static void main(String[] arguments) {
        switch (arguments[0]) {
            case "write" -> write(arguments[1]);
            case "consume" -> consume(arguments[1], Set.of(arguments[2].split(",")));
            default -> throw new IllegalArgumentException(arguments[0]);
        }
    }

    static void write(String url) {
        var jdbc = new JdbcTemplate(new SingleConnectionDataSource(url, true));
        jdbc.execute("create schema eventuate; set search_path = eventuate");
        var script = ScriptExecutor.readFileToString("flyway-templates/postgresql/3.create-message-table.sql");
        jdbc.execute(script.replace("${EVENTUATE_OUTBOX_SUFFIX}", ""));

        var dialect = new PostgresDialect();
        var operations = new EventuateCommonJdbcOperations(
            new EventuateJdbcOperationsUtils(dialect),
            new EventuateSpringJdbcStatementExecutor(jdbc),
            dialect,
            OutboxPartitioningSpec.DEFAULT);
        var rows = new MessageProducerJdbcImpl(operations, new ApplicationIdGenerator(), new EventuateSchema());
        var producer = new MessageProducerImpl(new MessageInterceptor[0], channel -> channel, rows);
        for (var input = new Scanner(System.in); input.hasNextLine(); ) {
            for (var event : JSonMapper.fromJson(input.nextLine(), Event[].class)) {
                var message = MessageBuilder.withPayload(event.payload).withExtraHeaders("", event.headers);
                producer.send(event.topic, message.build());
            }
            System.out.println("written");
        }
    }

    static void consume(String brokers, Set<String> topics) {
        var kafka = new MessageConsumerKafkaImpl(
            brokers,
            EventuateKafkaConsumerConfigurationProperties.empty(),
            new DefaultKafkaConsumerFactory(),
            (partition, key) -> partition.partition());
        new EventuateTramKafkaMessageConsumer(kafka).subscribe(UUID.randomUUID().toString(), topics, message -> {
            var handled = Map.of("id", message.getId(), "payload", message.getPayload());
            System.out.println("handled " + JSonMapper.toJson(handled));
        });
    }
}
