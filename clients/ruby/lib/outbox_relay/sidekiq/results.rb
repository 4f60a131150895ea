# frozen_string_literal: true

require "sidekiq"

module OutboxRelay
  # Sidekiq server middleware that records in Redis how the jobs of a cut-over end, for `relay cutover ramp`. Other jobs
  # are left alone. This file needs no other part of the gem. The relay's sinks/redis/results.py describes the records.
  class Results
    FIELD = "relay_result"
    # The key, in the data of an Active Job, of the tags of the moved jobs that it retries.
    RETRIED = "relay_retried"
    TAG = /\A([\w-]{1,64}:\d{1,16}):(\d{1,4})\z/
    BITS = { started: 0, failed: 1, finished: 2, handed_over: 3 }.freeze
    SCRIPT = <<~LUA
      redis.call('SETBIT', KEYS[1], ARGV[1], 1)
      redis.call('EXPIRE', KEYS[1], 90 * 86400)
      if ARGV[2] ~= '' then redis.call('SET', KEYS[2], ARGV[2], 'EX', 86400) end
    LUA

    # The job that this thread runs. It is `unfinished` if Active Job has handled an error, or has enqueued it again.
    # It is `followed` if that retry is a Sidekiq job with the same tag.
    Run = Struct.new(:job, :unfinished, :followed)

    def self.current_run
      Thread.current[:outbox_relay_run]
    end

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
      run = current_run
      return unless run && job_id && job_id == active_job_id(run.job)

      run.unfinished = true
      run.job
    end

    def self.active_job_id(job)
      active_job_data(job)["job_id"]
    end

    # The job's own tag, and those of the moved jobs that it retries.
    def self.tags(job)
      [job[FIELD]] | Array(active_job_data(job)[RETRIED])
    end

    def self.active_job_data(job)
      data = job["args"]&.first
      job["wrapped"] && data.is_a?(Hash) ? data : {}
    end
    private_class_method :active_job_data

    def call(_instance, job, _queue)
      return yield unless job.key?(FIELD)

      run = Thread.current[:outbox_relay_run] = Run.new(job)
      Results.record(job, :started)
      yield.tap { Results.tags(job).each { |tag| Results.record({ FIELD => tag }, :finished) } unless run.unfinished }
    ensure
      Thread.current[:outbox_relay_run] = nil if run
    end

    # Client middleware. Active Job retries a job as a new Sidekiq job, whose result must count for the first one.
    class Retries
      def call(_job_class, job, _queue, _pool)
        first = Results.interrupt(Results.active_job_id(job))
        if first
          job[FIELD] = first[FIELD]
          Results.current_run.followed = true
        end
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

    # With another adapter than Sidekiq's, Active Job's retry leaves Redis. The first job is then not lost, and must not
    # be sent again. It finishes if the retry is moved too, and succeeds.
    module RetriesElsewhere
      def enqueue(*)
        run = Results.current_run
        return super unless run&.unfinished && run.job["wrapped"] == self.class.name

        super.tap { |enqueued| Results.record(run.job, :handed_over) if enqueued && !run.followed }
      end
      ruby2_keywords :enqueue

      def serialize
        run = Results.current_run
        is_retry = run&.unfinished && job_id == Results.active_job_id(run.job)
        is_retry ? super.merge(RETRIED => Results.tags(run.job)) : super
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
    next unless defined?(ActiveJob)

    ActiveSupport.on_load(:active_job) do
      prepend OutboxRelay::Results::HandledErrors, OutboxRelay::Results::RetriesElsewhere
    end
  end
end
