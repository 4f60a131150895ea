# frozen_string_literal: true

module ActiveJob
  module QueueAdapters
    # `config.active_job.queue_adapter = :outbox_relay`: Sidekiq's own adapter builds the job, and the outbox takes it.
    class OutboxRelayAdapter
      def initialize
        require "outbox_relay/sidekiq"
        @sidekiq = SidekiqAdapter.new
      end

      def enqueue(job) = enqueue_at(job, nil)

      def enqueue_at(job, timestamp)
        OutboxRelay::SidekiqClient.batch { push(job, timestamp) }
        return if job.provider_job_id || !job.outbox_relay_option("dedupe_key")

        # `perform_later` then returns false. Rails 6.1 has no way to say that.
        raise EnqueueError, "a waiting job of this class has the same dedupe_key" if defined?(ActiveJob::EnqueueError)
      end

      # Writes one statement for each 1000 jobs, and returns the number of jobs that were neither stopped by a client
      # middleware nor duplicates.
      def enqueue_all(jobs)
        return @sidekiq.enqueue_all(jobs) if !OutboxRelay.enabled && @sidekiq.respond_to?(:enqueue_all)

        OutboxRelay::SidekiqClient.batch { jobs.each { |job| push(job, job.scheduled_at&.to_f) } }
        jobs.count { |job| job.successfully_enqueued = !job.provider_job_id.nil? }
      end

      # Whether `job` or its class has `outbox_relay: false`, or the gem is switched off.
      def opted_out?(job) = !OutboxRelay.enabled || job.outbox_relay_option(OutboxRelay::SidekiqClient::OPTION) == false

      # Rails 7.2 asks only when the job cannot join the transaction, such as one on a database without an outbox.
      def enqueue_after_transaction_commit? = true

      # Whether Sidekiq is shutting down, for Active Job's continuations.
      def stopping?(...)
        @sidekiq.respond_to?(:stopping?) && @sidekiq.stopping?(...)
      end

      private

      def push(job, at)
        OutboxRelay::SidekiqClient.pushing(job) { at ? @sidekiq.enqueue_at(job, at) : @sidekiq.enqueue(job) }
      end
    end
  end
end
