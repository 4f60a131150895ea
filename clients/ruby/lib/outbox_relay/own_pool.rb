# frozen_string_literal: true

require "concurrent/map"
require "timeout"

module OutboxRelay
  # The gem's own connections to one database, for jobs outside a transaction. The application's pool may be full, and
  # its connections wait for a frozen server without a limit. Active Record replaces the pool after a fork.
  class OwnPool
    SIZE = 4
    # The wait for a connection, and for each statement.
    TIMEOUT_S = 3
    # Longer, because a commit that is given up may still succeed. Its jobs then run twice.
    COMMIT_TIMEOUT_S = 15
    # How long the database is left alone after a failure.
    PAUSE_S = 10
    # The server gives up, too. Else each attempt would leave a session behind that waits for a lock.
    BEGIN_SQL = "begin isolation level read committed; set local statement_timeout = '#{TIMEOUT_S}s'".freeze
    POOLS = Concurrent::Map.new

    # The database has failed within the last PAUSE_S.
    class Paused < Error; end

    # The OwnPool with the settings of a pool of the application.
    def self.beside(pool)
      settings = pool.db_config.configuration_hash
      POOLS.compute_if_absent(settings) { new(settings) }
    end

    def self.limited(seconds = TIMEOUT_S, &) = Timeout.timeout(seconds, Timeout::Error, &)

    def initialize(settings)
      own = { pool: SIZE, checkout_timeout: TIMEOUT_S, idle_timeout: 60, connection_retries: 0 }
      @handler = ActiveRecord::ConnectionAdapters::ConnectionHandler.new
      @config = @handler.establish_connection(settings.except(:max_connections, :min_connections).merge(own))
                        .pool_config
    end

    # Yields a connection in a transaction. So a statement that reaches the server after its timeout has no effect.
    def transaction
      unless_paused do
        with_connection do |connection|
          OwnPool.limited { connection.execute(BEGIN_SQL, "TRANSACTION") }
          yield(connection).tap { OwnPool.limited(COMMIT_TIMEOUT_S) { connection.execute("commit", "TRANSACTION") } }
        end
      end
    end

    private

    def unless_paused
      raise Paused, "the database has just failed" if @paused_until&.>(now)

      @paused_until &&= now + PAUSE_S # so that the other threads do not wait with this one
      yield.tap { @paused_until = nil }
    rescue StandardError => e
      @paused_until = (now + PAUSE_S if outage?(e)) unless e.is_a?(Paused)
      raise
    end

    # A job that the database refuses says nothing about the next job.
    def outage?(error)
      !error.is_a?(SchemaMismatch) && !(error.cause in PG::DataException | PG::IntegrityConstraintViolation)
    end

    def with_connection
      pool = @config.pool
      connection = done = nil
      OwnPool.limited { connection = pool.checkout }
      yield(connection).tap { done = true }
    ensure
      done ? pool.checkin(connection) : disconnect(pool, connection)
    end

    # After a failover, the idle connections lead to the old server, too.
    def disconnect(pool, connection)
      pool.flush(-1)
      connection&.disconnect!
      # Not `remove`, which connects in this thread if another thread waits. The next checkout connects again.
      pool.checkin(connection) if connection
    end

    def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)
  end
end
