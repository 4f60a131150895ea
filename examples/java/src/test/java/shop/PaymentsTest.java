package shop;

import static org.assertj.core.api.Assertions.*;

import java.util.List;
import org.junit.jupiter.api.*;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.support.TransactionTemplate;

@SpringBootTest(properties = {"spring.kafka.listener.auto-startup=false", "spring.kafka.admin.auto-create=false"})
class PaymentsTest {
    @Autowired Payments payments;
    @Autowired Outbox outbox;
    @Autowired JdbcClient jdbc;
    @Autowired TransactionTemplate transactions;

    List<String> messages() {
        return jdbc.sql("select concat_ws(' ', kind, key, payload) from relay.outbox order by id").query(String.class).list();
    }

    @BeforeEach
    @AfterEach
    void reset() {
        jdbc.sql("delete from relay.outbox; delete from orders; insert into orders values (42, 'new')").update();
    }

    @Test
    void aPaymentIsAnnounced() {
        payments.pay(42);
        assertThat(messages()).containsExactly("order.paid 42 {\"id\":42}", "SendReceipt [42]");
    }

    @Test
    void aRollbackAnnouncesNothing() {
        transactions.executeWithoutResult(transaction -> {
            payments.pay(42);
            transaction.setRollbackOnly();
        });
        assertThat(messages()).isEmpty();
    }

    @Test
    void aMessageNeedsATransaction() {
        assertThatThrownBy(() -> outbox.publish("order.paid", 42, null)).isInstanceOf(IllegalTransactionStateException.class);
    }
}
