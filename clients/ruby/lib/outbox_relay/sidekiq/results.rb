# frozen_string_literal: true

require "sidekiq"

module OutboxRelay
  # Sidekiq server middleware that records in Redis how the jobs of a cut-over end, for `relay cutover ramp`. Other jobs
  # are left alone. This file needs no other part of the gem. The relay's sinks/redis/results.py describes the records.
  class Results
    FIELD = "relay_result"
    TAG = /\A([\w-]{1,64}:\d{1,16}):(\d{1,4})\z/
    BITS = { started: 0, failed: 1, finished: 2 }.freeze
    SCRIPT = <<~LUA
      redis.call('SETBIT', KEYS[1], ARGV[1], 1)
      redis.call('EXPIRE', KEYS[1], 90 * 86400)
      if ARGV[2] ~= '' then redis.call('SET', KEYS[2], ARGV[2], 'EX', 86400) end
    LUA

    # The job that this thread runs. It is `unfinished` if Active Job has handled an error, or has enqueued it again.
    Run = Struct.new(:job, :unfinished)

    def self.record(job, event, error = nil)
      return unless job.is_a?(Hash) && (tag = TAG.match(job[FIELD].to_s))

      key = "outbox-relay:pushes:#{tag[1]}:results"
      write(key, "#{key}:#{tag[2]}", (4 * tag[2].to_i) + BITS.fetch(event), error ? error.class.to_s : "")
    end

    def self.write(*arguments)
      ::Sidekiq.redis do |redis|
        redis = redis.redis if defined?(::Redis::Namespace) && redis.is_a?(::Redis::Namespace)
        redis.call("EVAL", SCRIPT, 2, *arguments)
      end
    rescue StandardError => e
      # The job must not suffer. The ramp counts it as unknown.
      ::Sidekiq.logger.warn("The result of a job was not recorded for the ramp: #{e.class}")
    end
    private_class_method :write

    # Marks this thread's job as unfinished and returns it, if it is the Active Job with this id.
    def self.interrupt(job_id)
      run = Thread.current[:outbox_relay_run]
      return unless run && job_id && job_id == active_job_id(run.job)

      run.unfinished = true
      run.job
    end

    def self.active_job_id(job)
      data = job["args"]&.first
      data["job_id"] if job["wrapped"] && data.is_a?(Hash)
    end

    def call(_instance, job, _queue)
      return yield unless job.key?(FIELD)

      run = Thread.current[:outbox_relay_run] = Run.new(job)
      Results.record(job, :started)
      yield.tap { Results.record(job, :finished) unless run.unfinished }
    ensure
      Thread.current[:outbox_relay_run] = nil if run
    end

    # Client middleware. Active Job retries a job as a new Sidekiq job, whose result must count for the first one.
    class Retries
      def call(_job_class, job, _queue, _pool)
        first = Results.interrupt(Results.active_job_id(job))
        job[FIELD] = first[FIELD] if first
        yield
      end
    end

    # Sees the errors that `retry_on`, `discard_on` and `rescue_from` hide from Sidekiq.
    module HandledErrors
      def rescue_with_handler(error)
        Results.record(Results.interrupt(job_id), :failed, error)
        super
      end
    end
  end
end

Sidekiq.configure_server do |config|
  # First in the chain, because other middleware may still fail after the job, as at a commit.
  config.server_middleware { |chain| chain.prepend(OutboxRelay::Results) }
  config.client_middleware { |chain| chain.add(OutboxRelay::Results::Retries) }
  # Unlike middleware, an error handler also sees a job whose class does not exist.
  config.error_handlers << proc { |error, context, _config| OutboxRelay::Results.record(context[:job], :failed, error) }
  config.on(:startup) do
    ActiveSupport.on_load(:active_job) { prepend OutboxRelay::Results::HandledErrors } if defined?(ActiveJob)
  end
end
