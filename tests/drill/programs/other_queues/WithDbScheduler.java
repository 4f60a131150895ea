import com.github.kagkarlsson.scheduler.Scheduler;
import com.github.kagkarlsson.scheduler.SchedulerClient;
import com.github.kagkarlsson.scheduler.task.helper.Tasks;
import com.github.kagkarlsson.scheduler.task.schedule.FixedDelay;
import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;

/** An application with db-scheduler. tests/drill/other_queues.py explains the commands. */
public class WithDbScheduler {
  // The library leaves it to the application to create a table with these columns.
  static final String TABLE = """
      create table scheduled_tasks (
        task_name text, task_instance text, primary key (task_name, task_instance), task_data bytea, priority smallint,
        execution_time timestamptz not null, version bigint not null,
        picked boolean not null, picked_by text, last_heartbeat timestamptz,
        last_success timestamptz, last_failure timestamptz, consecutive_failures integer);
      create index on scheduled_tasks (execution_time);
      create index on scheduled_tasks (priority desc, execution_time)
      """;

  static void note(String name) {
    try {
      var line = name + " " + System.currentTimeMillis() / 1000.0 + "\n";
      Files.writeString(Path.of(System.getenv("RUNS")), line, StandardOpenOption.APPEND);
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }

  public static void main(String[] arguments) throws Exception {
    var database = new HikariDataSource();
    database.setJdbcUrl(System.getenv("JDBC_URL"));
    var receipt = Tasks.oneTime("send_receipt", String.class).execute((job, context) -> note(job.getData()));
    var tick = Tasks.recurring("tick", FixedDelay.ofSeconds(1)).execute((job, context) -> note("tick"));
    switch (arguments[0]) {
      case "create" -> database.getConnection().createStatement().execute(TABLE);
      case "add" -> {
        var client = SchedulerClient.Builder.create(database, receipt).build();
        for (var name : Arrays.copyOfRange(arguments, 2, arguments.length)) {
          client.scheduleIfNotExists(receipt.instance(name, name), Instant.now().plusSeconds(Long.parseLong(arguments[1])));
        }
      }
      default -> Scheduler.create(database, receipt).startTasks(tick).pollingInterval(Duration.ofMillis(200)).build().start();
    }
  }
}
