# frozen_string_literal: true

module OutboxRelay
  # Logs a warning if this process writes messages, and no relay runs to deliver them.
  module RelayWatch
    INTERVAL_S = 60
    WARNING = "outbox_relay: jobs or events wait in the outbox, and no relay runs. Start `bin/relay run`. " \
              "In development, set `OutboxRelay.development_relay = true` instead, and start Sidekiq."

    @due_at = 0

    class << self
      def note_write
        @written = true
      end

      # Call it outside the application's transactions, which an error here would abort.
      def check
        now = Process.clock_gettime(Process::CLOCK_MONOTONIC)
        return if !@written || now < @due_at || OutboxRelay.development_relay

        @written = false
        @due_at = now + INTERVAL_S
        Rails.logger.warn(WARNING) if Databases.with_pools { |pools| pools.any? { |pool| unattended?(pool) } }
      rescue Error, ActiveRecord::ActiveRecordError, PG::Error, Timeout::Error => e
        Rails.logger.warn("outbox_relay: cannot tell whether a relay runs: #{e.message}")
      end

      private

      # A request must not wait for the application's pool because of this question.
      def unattended?(pool)
        ask = ->(connection) { Outbox.run(connection, "select 1 where relay.is_unattended()").any? }
        return pool.with_connection(&ask) if pool.active_connection?

        OwnPool.beside(pool).transaction { |connection| OwnPool.limited { ask.call(connection) } }
      end
    end
  end
end
