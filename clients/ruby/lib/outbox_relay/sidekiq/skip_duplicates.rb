# frozen_string_literal: true

module OutboxRelay
  # Sidekiq server middleware for jobs with `sidekiq_options skip_duplicates: true`. It runs the job in a transaction
  # that also records its jid, and skips a job whose jid is recorded. If the job raises, both are rolled back.
  #
  # Instead of true, the option may name the Active Record class of the database that the job writes to.
  class SkipDuplicates
    OPTION = "skip_duplicates"
    # These jobs save their position when they are retried, so the work up to it must stay.
    RESUMING = %w[JobIteration::Iteration ActiveJob::Continuable].freeze

    # Runs the `perform` of an Active Job in a savepoint. `retry_on` and `discard_on` handle an error inside the job,
    # where the middleware does not see it.
    def self.attempt(job, &perform)
      jid, connection = Thread.current[:outbox_relay_once]
      return yield unless jid && jid == job.provider_job_id
      return yield if job.class.ancestors.any? { |one| RESUMING.include?(one.name) }

      connection.transaction(requires_new: true, joinable: false) { perform.call }
    end

    def call(instance, job, _queue, &)
      return yield unless OutboxRelay.enabled

      job_class = job["wrapped"]&.to_s&.safe_constantize || instance.class
      return yield unless (option = option_of(job, job_class))

      refuse_iterable(instance)
      once(option == true ? Databases.all.first : Databases.resolve(option), job_class.name, job["jid"], &)
    end

    private

    # A job that was written in SQL carries no sidekiq_options.
    def option_of(job, job_class) = job.fetch(OPTION) { job_class.try(:get_sidekiq_options)&.[](OPTION) }

    def once(model, consumer, jid, &block)
      model.connection_pool.with_connection do |connection|
        # Not joinable: the job's own transactions become savepoints, so that each can still roll back by itself.
        connection.transaction(requires_new: true, joinable: false) do
          next running(jid, connection, &block) if Outbox.first_delivery?(connection, consumer, jid)

          ::Sidekiq.logger.info("Skipped: #{consumer} has already run with jid #{jid}")
        end
      end
    end

    def running(jid, connection)
      previous = Thread.current[:outbox_relay_once]
      Thread.current[:outbox_relay_once] = [jid, connection]
      yield
    ensure
      Thread.current[:outbox_relay_once] = previous
    end

    def refuse_iterable(instance)
      return unless defined?(::Sidekiq::Job::Iterable) && instance.is_a?(::Sidekiq::Job::Iterable)

      raise UsageError, "#{instance.class}: skip_duplicates cannot be used with Sidekiq::IterableJob, whose cursor " \
                        "in Redis would survive the rollback of its work"
    end
  end
end
