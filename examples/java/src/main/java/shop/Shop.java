package shop;

import io.opentelemetry.api.GlobalOpenTelemetry;
import jakarta.persistence.*;
import java.util.List;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

@SpringBootApplication
public class Shop {
    /** Pays one order, and then keeps running for the Kafka listener. */
    public static void main(String[] args) {
        var application = SpringApplication.run(Shop.class, args);
        application.getBean(JdbcClient.class).sql("insert into orders values (43, 'new') on conflict do nothing").update();
        // In a web application, the OpenTelemetry agent starts a span for each request.
        var span = GlobalOpenTelemetry.getTracer("shop").spanBuilder("checkout").startSpan();
        try (var scope = span.makeCurrent()) {
            application.getBean(Payments.class).pay(43);
            System.out.println("paid order=43 trace=" + span.getSpanContext().getTraceId());
        } finally {
            span.end();
        }
    }
}

@Entity
@Table(name = "orders")
class Order {
    @Id long id;
    String status;
}

@Service
class Payments {
    @Autowired EntityManager entities;
    @Autowired Outbox outbox;

    @Transactional
    public void pay(long id) {
        entities.find(Order.class, id, LockModeType.PESSIMISTIC_WRITE).status = "paid";
        outbox.publish("order.paid", new OrderPaid(id), String.valueOf(id));
        outbox.enqueue("SendReceipt", List.of(id), "receipt-" + id);
    }
}
