package shop;

import io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator;
import io.opentelemetry.context.Context;
import java.util.HashMap;
import java.util.Map;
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
        var headers = traceHeaders();
        // Spring Kafka's JSON deserializer takes the class from this header.
        headers.put("__TypeId__", payload.getClass().getName());
        jdbc.sql("select relay.publish(?, ?::json, key => ?, headers => ?::jsonb)")
            .params(kind, json.writeValueAsString(payload), key, json.writeValueAsString(headers)).query().listOfRows();
    }

    public void enqueue(String kind, Object args, String dedupeKey) {
        jdbc.sql("select relay.enqueue(?, ?::json, dedupe_key => ?, headers => ?::jsonb)")
            .params(kind, json.writeValueAsString(args), dedupeKey, json.writeValueAsString(traceHeaders())).query().listOfRows();
    }

    private static Map<String, String> traceHeaders() {
        var headers = new HashMap<String, String>();
        W3CTraceContextPropagator.getInstance().inject(Context.current(), headers, Map::put);
        return headers;
    }
}
