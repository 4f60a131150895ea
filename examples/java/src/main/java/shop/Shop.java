package shop;

import jakarta.persistence.*;
import java.util.List;
import java.util.Map;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

@SpringBootApplication
public class Shop {}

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
        outbox.publish("order.paid", Map.of("id", id), String.valueOf(id));
        outbox.enqueue("SendReceipt", List.of(id), "receipt-" + id);
    }
}
