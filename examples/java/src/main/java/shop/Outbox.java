package shop;

import org.springframework.jdbc.core.simple.JdbcClient;
import org.springframework.stereotype.Component;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import tools.jackson.databind.json.JsonMapper;

@Component
@Transactional(propagation = Propagation.MANDATORY)
public class Outbox {
    private final JdbcClient jdbc;
    private final JsonMapper json;

    Outbox(JdbcClient jdbc, JsonMapper json) {
        this.jdbc = jdbc;
        this.json = json;
    }

    public void publish(String kind, Object payload, String key) {
        jdbc.sql("select relay.publish(?, ?::json, key => ?)")
            .params(kind, json.writeValueAsString(payload), key).query().listOfRows();
    }

    public void enqueue(String kind, Object args, String dedupeKey) {
        jdbc.sql("select relay.enqueue(?, ?::json, dedupe_key => ?)")
            .params(kind, json.writeValueAsString(args), dedupeKey).query().listOfRows();
    }
}
