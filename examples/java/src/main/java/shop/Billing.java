package shop;

import io.opentelemetry.api.trace.Span;
import org.apache.kafka.clients.admin.NewTopic;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.TopicBuilder;
import org.springframework.messaging.handler.annotation.Header;
import org.springframework.stereotype.Component;

/** An ordinary Spring Kafka consumer. In production, it would usually be part of another service. */
@Component
class Billing {
    @Bean
    NewTopic topic() {
        return TopicBuilder.name("shop-java").build();
    }

    // A record can arrive twice. Its message_id stays the same, so use that to skip duplicates.
    @KafkaListener(topics = "shop-java", groupId = "shop-java-billing")
    void bill(OrderPaid order, @Header("kind") String kind, @Header("message_id") String messageId) {
        var trace = Span.current().getSpanContext().getTraceId();
        System.out.println("received %s order=%d trace=%s message_id=%s".formatted(kind, order.id(), trace, messageId));
    }
}
