import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;

public class Pay {
    public static void main(String[] args) throws SQLException {
        try (Connection conn = DriverManager.getConnection(System.getenv("JDBC_URL"))) {
            conn.setAutoCommit(false);
            run(conn, "update orders set status = 'paid' where id = ?::bigint", "42");
            run(conn, "select relay.publish('order.paid', ?::json, key => ?)", "{\"id\": 42}", "42");
            run(conn, "select relay.enqueue('SendReceipt', ?::json, run_at => now() + interval '5 minutes',"
                    + " dedupe_key => ?)", "[42]", "receipt-42");
            conn.commit();
        }
    }

    private static void run(Connection conn, String sql, String... values) throws SQLException {
        try (PreparedStatement statement = conn.prepareStatement(sql)) {
            for (int position = 0; position < values.length; position++) {
                statement.setString(position + 1, values[position]);
            }
            statement.execute();
        }
    }
}
