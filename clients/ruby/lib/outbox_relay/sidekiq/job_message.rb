# frozen_string_literal: true

module OutboxRelay
  # Turns a Sidekiq job into the message from which the relay's Sidekiq sink builds the same job again.
  module JobMessage
    WRAPPERS = %w[ActiveJob::QueueAdapters::SidekiqAdapter::JobWrapper Sidekiq::ActiveJob::Wrapper].freeze
    # The options that mean nothing to Sidekiq. Others, such as `key`, may also be meant for a middleware.
    OUTBOX_ONLY = %w[dedupe_key on_duplicate max_wait outbox_priority].freeze
    NOT_IN_HEADER = (%w[args jid at created_at enqueued_at class wrapped pool client_class outbox_relay] +
                     OUTBOX_ONLY).freeze
    # Keywords of OutboxRelay.publish for which jobs have other words.
    INSTEAD = { "run_at" => "wait: or wait_until:", "sink" => 'outbox_relay: "NAME"' }.freeze

    class << self
      # A row for Outbox.write, from the Hash that Sidekiq would push to Redis.
      def build(job, own_redis: false)
        INSTEAD.each { |name, word| raise UsageError, "#{name}: expected #{word} for a job" if job[name] }
        # In an Array, the arguments are as deep as they will be in the job.
        payload = ::Sidekiq.dump_json([job["args"]])[1..-2]
        Message.build(
          kind: (wrapped(job) || job["class"]).to_s, payload:, headers: headers(job), **options(job),
          message_id: message_id(job["jid"]), sink: sink(job, own_redis || job["pool"])
        )
      end

      # Whether a push to the client's Redis would ignore the job's uniqueness, order, expiry or sink.
      def needs_outbox?(job, own_redis:)
        return true if job.values_at("dedupe_key", "key", "expires_at").any?

        !(own_redis || job["pool"] || SidekiqClient.via?) && sink(job, false).to_s != OutboxRelay.job_sink.to_s
      end

      private

      def wrapped(job)
        job["wrapped"] if WRAPPERS.include?(job["class"])
      end

      def options(job)
        # A numeric priority is Active Job's, or that of a Sidekiq extension.
        priority = job["priority"] if Message::PRIORITIES.include?(job["priority"].to_s)
        job.slice("dedupe_key", "on_duplicate", "max_wait", "key", "max_attempts").symbolize_keys.merge(
          priority: job["outbox_priority"] || priority, run_at: time(job["at"]), expires_at: expiry(job["expires_at"])
        )
      end

      def time(seconds) = seconds && Time.at(seconds.to_f)

      # Sidekiq Pro writes seconds since 1970. A smaller number is seconds from now, as in Sidekiq's perform_in.
      def expiry(value)
        return value if value.is_a?(ActiveSupport::Duration) || !value.is_a?(Numeric)

        value < 1_000_000_000 ? Time.now + value : time(value)
      end

      # `wrapped: false` keeps a sink with `active_job = true` from wrapping a plain job.
      def headers(job)
        attributes = job.except(*NOT_IN_HEADER).merge(wrapped(job) ? job.slice("class") : { "wrapped" => false })
        { "sidekiq" => ::Sidekiq.load_json(::Sidekiq.dump_json(attributes)).tap { |json| JobAttributes.check(json) } }
      end

      # The sink takes the first 24 digits of the message_id as the jid.
      def message_id(jid)
        return "#{jid}#{SecureRandom.hex(4)}" if Jobs.jid?(jid.to_s)

        raise InvalidMessage, "jid: expected 24 lower-case hex digits, as from SecureRandom.hex(12)"
      end

      def sink(job, own_redis)
        option = job[SidekiqClient::OPTION]
        return option if option.is_a?(String) || option.is_a?(Symbol)
        raise UsageError, "outbox_relay: expected true, false or a sink's name, got #{option.inspect}" if option != true
        return OutboxRelay.job_sink unless own_redis || SidekiqClient.via?

        raise UsageError, "#{job["wrapped"] || job["class"]} is pushed to a Redis pool of its own, which the relay " \
                          "cannot know; name the sink for that Redis: sidekiq_options outbox_relay: \"NAME\""
      end
    end
  end
end
