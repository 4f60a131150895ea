# frozen_string_literal: true

module OutboxRelay
  # A thread of the Sidekiq process that moves due jobs from the outbox to Redis, so that development needs no relay.
  # It knows nothing of routes, order or events, and a crash can push a job twice.
  module DevelopmentRelay
    INTERVAL_S = 0.5
    # It leaves a sink to a real relay, if one runs and can serve that sink.
    TAKE = <<~SQL.squish.freeze
      with taken as (
        delete from relay.outbox where ctid = any(array(
          select ctid from relay.outbox
           where #{StoredJobs::IS_JOB} and coalesce(run_at, now()) <= now() and coalesce(expires_at > now(), true)
             and not (sink in (select name from relay.sinks) and exists (select from relay.live_relays))
             for update skip locked))
        returning *)
      select #{StoredJobs::COLUMNS} from taken o where not #{Outbox::IS_DUPLICATE} order by id
    SQL

    class << self
      def start
        Thread.new do
          loop do
            deliver_or_log
            sleep INTERVAL_S
          end
        end
      end

      def deliver
        Databases.all.each do |model|
          Databases.connection_to(model) do |connection|
            connection.transaction { Outbox.run(connection, TAKE).rows.each { |row| push(StoredJobs.build(row)) } }
          end
        end
      end

      private

      # The database is gone for a moment during `db:reset`.
      def deliver_or_log
        Rails.application.executor.wrap { ActiveRecord::Base.logger.silence { deliver } }
        @error = nil
      rescue StandardError => e
        ::Sidekiq.logger.warn("outbox_relay: cannot move jobs to Redis: #{e.message}") unless e.message == @error
        @error = e.message
      end

      # Not by `push`: the client middleware has run when the job was written.
      def push(job)
        item = job.at&.>(Time.now.to_f) ? job.item.merge("at" => job.at) : job.item
        ::Sidekiq::Client.new.send(:raw_push, [item])
      end
    end
  end
end
