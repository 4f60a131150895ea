# frozen_string_literal: true

require_relative "../outbox_relay"
require_relative "testing/written_message"

module OutboxRelay
  # The part of the test helpers that Minitest and RSpec share.
  module Testing
    class << self
      # Runs the block, and returns the WrittenMessages that it added to the outboxes and did not roll back.
      def record(&)
        last_ids = Databases.all.index_with { |model| query(model, "select max(id) from relay.outbox").rows[0][0] }
        recording(&)
        rows = last_ids.flat_map { |model, id| query(model, <<~SQL).to_a }
          select message_id::text, kind, key, payload::text, headers::text,
                 extract(epoch from coalesce(run_at, to_timestamp((headers ->> 'relay.at')::float8)))::float8 as run_at
            from relay.outbox o where id > #{id.to_i} and not #{Outbox::IS_DUPLICATE} order by id
        SQL
        # A message has one row for each of its sinks.
        rows.uniq { |row| row["message_id"] }.map { |row| WrittenMessage.new(row) }
      end

      # A list of messages for the text of a failed assertion.
      def describe(messages)
        messages.empty? ? "nothing was written" : "written:\n#{messages.map { |one| "  #{one}" }.join("\n")}"
      end

      private

      # Active Job's test adapter and Sidekiq's test modes keep jobs from the outbox: "nothing was written" would
      # always hold. So they are bypassed in the block.
      def recording
        previous = Thread.current[:outbox_relay_recording]
        Thread.current[:outbox_relay_recording] = true
        ActiveJob::QueueAdapters::TestAdapter.prepend(TestAdapter) if defined?(ActiveJob::Base) && defined?(::Sidekiq)
        yield
      ensure
        Thread.current[:outbox_relay_recording] = previous
      end

      def query(model, sql)
        Databases.connection_to(model) { |connection| Outbox.run(connection, sql) }
      end
    end

    # Prepended to Active Job's test adapter.
    module TestAdapter
      def enqueue(job)
        (adapter = outbox_relay_adapter(job)) ? adapter.enqueue(job) : super
      end

      def enqueue_at(job, timestamp)
        (adapter = outbox_relay_adapter(job)) ? adapter.enqueue_at(job, timestamp) : super
      end

      private

      # A job that opted out stays with the test adapter: the real one would push it to Redis.
      def outbox_relay_adapter(job)
        return unless Thread.current[:outbox_relay_recording]

        adapter = ActiveJob::QueueAdapters.lookup(:outbox_relay).new
        adapter unless adapter.opted_out?(job)
      end
    end
  end
end
