// The polling reader and the Kafka publisher of Eventuate's CDC service, without its Spring application and its
// election of a leader. It ends when no row is left. Arguments: a JDBC URL, and Kafka's bootstrap servers.

import io.eventuate.cdc.producer.wrappers.kafka.EventuateKafkaDataProducerWrapper;
import io.eventuate.common.id.ApplicationIdGenerator;
import io.eventuate.common.jdbc.EventuateSchema;
import io.eventuate.common.jdbc.OutboxPartitioningSpec;
import io.eventuate.common.jdbc.sqldialect.PostgresDialect;
import io.eventuate.local.common.CdcDataPublisher;
import io.eventuate.local.polling.ParallelPollingChannels;
import io.eventuate.local.polling.PollingDao;
import io.eventuate.messaging.kafka.producer.EventuateKafkaProducer;
import io.eventuate.messaging.kafka.producer.EventuateKafkaProducerConfigurationProperties;
import io.eventuate.tram.cdc.connector.BinlogEntryToMessageConverter;
import io.eventuate.tram.cdc.connector.MessageWithDestinationPublishingStrategy;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.util.Set;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

public class EventuateCdc {
    public static void main(String[] arguments) {
        var url = arguments[0];
        var meters = new SimpleMeterRegistry();
        var kafka = new EventuateKafkaProducer(arguments[1], EventuateKafkaProducerConfigurationProperties.empty());
        var publisher = new CdcDataPublisher<>(
            () -> new EventuateKafkaDataProducerWrapper(kafka, false, 1_000_000, meters),
            (offset, topic) -> true,
            new MessageWithDestinationPublishingStrategy(),
            meters);
        var channels = new ParallelPollingChannels(Set.of());
        var tables = OutboxPartitioningSpec.DEFAULT;
        var reader = new PollingDao(
            meters, url, new DriverManagerDataSource(url), 1000, 1, 100, 100, "test", new PostgresDialect(), 1L,
            channels, tables);
        var converter = new BinlogEntryToMessageConverter(new ApplicationIdGenerator());
        var handler = reader.addBinlogEntryHandler(new EventuateSchema(), "message", converter, publisher::sendMessage);
        publisher.start();
        while (reader.processEvents(handler, channels.makePollingSpecs().get(0), tables.outboxTableSuffixes().get(0)) > 0) {}
        publisher.stop();
        System.exit(0);
    }
}
