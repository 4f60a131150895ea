# frozen_string_literal: true

module OutboxRelay
  # Prepended to Sidekiq::Client. Sidekiq validates a job, applies its options and runs the client middleware as always;
  # only the last step, the write to Redis, is replaced.
  module SidekiqClient
    OPTION = "outbox_relay"

    class << self
      # Sends the block's pushes through the outbox, and writes them together at its end.
      def batch
        previous = Thread.current[:outbox_relay_batch]
        pushes = Thread.current[:outbox_relay_batch] = []
        yield.tap { JobWriter.write(pushes) }
      ensure
        Thread.current[:outbox_relay_batch] = previous
      end

      # Adds the options of an Active Job to its push in the block. Sidekiq's adapter passes on only its own.
      def pushing(job)
        previous = Thread.current[:outbox_relay_job]
        Thread.current[:outbox_relay_job] = job
        yield
      ensure
        Thread.current[:outbox_relay_job] = previous
      end

      # `item` with the options of the Active Job that it wraps.
      def with_job_options(item)
        job = Thread.current[:outbox_relay_job]
        job && OutboxRelay.enabled && item["wrapped"] == job.class ? item.merge(job.outbox_relay_options) : item
      end

      # Whether the job that was pushed as `item` goes through the outbox.
      def outbox?(item)
        # A job in a batch of Sidekiq Pro must be registered with that batch in Redis.
        return false if !OutboxRelay.enabled || moved?(item) || Thread.current[:sidekiq_batch] || faked?

        option = options_of(item)[OPTION]
        option.nil? ? Thread.current[:outbox_relay_batch] || OutboxRelay.all_sidekiq_jobs : option
      end

      # The outbox's options for `item`. Sidekiq itself does not look up a class that is given by its name.
      def options_of(item)
        classes = item.values_at("class", "wrapped").map { |one| one.is_a?(String) ? one.safe_constantize : one }
        sources = [default_options, *classes.filter_map { |one| one.try(:get_sidekiq_options) }, item]
        sources.map { |options| options.slice(OPTION, *JobMessage::OUTBOX_ONLY).compact }.reduce(:merge)
      end

      # Raises if a job that goes directly to Redis has an option that only the outbox could honour.
      def refuse_outbox_options(item)
        return if !OutboxRelay.enabled || moved?(item) || faked?

        # A class may have a priority for those of its jobs that use the outbox.
        options = options_of(item).slice("dedupe_key").merge(item)
        name = JobMessage::OUTBOX_ONLY.find { |one| options[one] }
        return unless name

        raise UsageError, "#{name}: #{item["wrapped"] || item["class"]} goes directly to Redis, where this option " \
                          "has no effect; it needs `outbox_relay: true`, outside a batch of Sidekiq Pro"
      end

      # Whether a client's pool is none of Sidekiq's own. A worker has another than the threads outside its capsule.
      def own_pool?(pool)
        !pool.equal?(::Sidekiq.redis_pool) && !pool.equal?(Fiber.new { ::Sidekiq.redis_pool }.resume)
      end

      # Whether this runs inside Sidekiq::Client.via.
      def via? = Thread.current[:sidekiq_redis_pool] || Thread.current[:sidekiq_via_pool]

      # Whether it has been in Redis: Sidekiq moves a retry or a scheduled job to its queue.
      def moved?(item) = item.key?("created_at") && item.key?("jid")

      private

      def default_options = ::Sidekiq.try(:default_job_options) || ::Sidekiq.default_worker_options

      def faked?
        defined?(::Sidekiq::Testing) && ::Sidekiq::Testing.enabled? && !Thread.current[:outbox_relay_recording]
      end
    end

    def normalize_item(item)
      item = SidekiqClient.with_job_options(item)
      job = super(item)
      unless SidekiqClient.outbox?(item)
        SidekiqClient.refuse_outbox_options(item)
        return job.except(OPTION)
      end

      # On the instance, so that it precedes what Sidekiq's test modes and extensions prepend to the class later.
      extend(Push)
      job.merge({ OPTION => job[OPTION] || true }, SidekiqClient.options_of(item))
    end

    # The write to the outbox.
    module Push
      private

      def raw_push(jobs)
        ours, others = jobs.partition { |job| job[OPTION] }
        write_to_outbox(ours) { super(ours.map { |job| job.except(OPTION, *JobMessage::OUTBOX_ONLY) }) } if ours.any?
        others.empty? || super(others)
      end

      def write_to_outbox(jobs, &to_redis)
        own_redis = SidekiqClient.own_pool?(redis_pool)
        messages = jobs.map { |job| JobMessage.build(job, own_redis:) }
        push = JobWriter::Push.new(messages, jobs.any? { |job| JobMessage.needs_outbox?(job, own_redis:) }, to_redis)
        batch = Thread.current[:outbox_relay_batch]
        batch && messages.pluck(:dedupe_key).none? ? batch << push : write_now(jobs, push, batch)
      end

      # Sidekiq returns the job's jid. That of a duplicate is nil, as for a job that a middleware has stopped.
      def write_now(jobs, push, batch)
        JobWriter.write(batch.shift(batch.size)) if batch
        duplicates = JobWriter.write([push]).pluck(:message_id)
        jobs.zip(push.messages) { |job, message| job["jid"] = nil if duplicates.include?(message[:message_id]) }
      end
    end

    # Prepended to the client of `Sidekiq.transactional_push!`, which would write the job after the commit.
    module TransactionAware
      def push(item)
        item = SidekiqClient.with_job_options(item)
        if SidekiqClient.outbox?(item)
          client = PrivateParts.read("sidekiq", self, :@redis_client)
          return client.push(item) if Databases.in_transaction? || !Databases.open_pool

          # The job waits for a database without an outbox, and the adapter's batch has ended by then.
          item[OPTION] = SidekiqClient.options_of(item).fetch(OPTION, true)
        else
          SidekiqClient.refuse_outbox_options(item)
        end
        super(item)
      end
    end
  end
end
