# frozen_string_literal: true

module OutboxRelay
  # Tells gems that recognize Sidekiq by its adapter's name, or look for jobs only in Redis, about the outbox.
  module OtherGems
    class << self
      def install
        job_iteration if defined?(::JobIteration::InterruptionAdapters)
        sentry if defined?(::Sentry::Sidekiq) && defined?(::Sentry::Rails) && ::Sentry.initialized?
        unique_jobs if defined?(::SidekiqUniqueJobs::Middleware::Client)
      end

      # The jids that hold a lock of sidekiq-unique-jobs.
      def lock_holders(digest) = ::SidekiqUniqueJobs::Lock.new(digest).locked_jids.select { |jid| Jobs.jid?(jid) }

      # `unlock` would keep a lock of the type until_expired, and `delete!` would take a shared lock from other jobs.
      def release_lock(job)
        locks = ::SidekiqUniqueJobs::Unlockable
        lock_holders(job["lock_digest"]) == [job["jid"]] ? locks.delete!(job) : locks.unlock(job)
      end

      private

      # Else a job is never interrupted when Sidekiq stops.
      def job_iteration
        adapters = ::JobIteration::InterruptionAdapters
        adapters.register(:outbox_relay, adapters.lookup(:sidekiq))
      end

      # Else sentry-rails reports an error that sentry-sidekiq reports, too.
      def sentry
        ::Sentry.configuration.rails.skippable_job_adapters |= ["ActiveJob::QueueAdapters::OutboxRelayAdapter"]
      end

      def unique_jobs
        PrivateParts.check("sidekiq-unique-jobs", ::SidekiqUniqueJobs::Middleware::Client, :lock)
        ::SidekiqUniqueJobs::Middleware::Client.prepend(Replace)
        [SidekiqApi::QueuedJob, SidekiqApi::ScheduledJob].each { |entry| entry.prepend(Unlock) }
        # The class of version 8, and that of version 9.
        reapers = %w[RubyReaper Reaper].filter_map { |name| "SidekiqUniqueJobs::Orphans::#{name}".safe_constantize }
        PrivateParts.missing("sidekiq-unique-jobs", "Orphans::Reaper") if reapers.empty?
        PrivateParts.check("sidekiq-unique-jobs", reapers.first, :belongs_to_job?)
        reapers.each { |reaper| reaper.prepend(Reaper) }
      end
    end

    # `on_conflict: :replace` looks for the old job in Redis, and drops the new one if it is not there.
    module Replace
      private

      # The new job takes the old one's jid, and with it the lock. So the lock is right after a rollback, too.
      def lock
        return super unless item[SidekiqClient::OPTION]

        replaced = cancel_lock_holder
        item["jid"] = replaced if replaced
        super() do
          unlock_after_rollback(item) unless replaced
          yield
        end
      end

      def cancel_lock_holder
        return unless ::SidekiqUniqueJobs::LockConfig.new(item).on_client_conflict.to_s == "replace"

        OtherGems.lock_holders(item["lock_digest"]).find { |jid| OutboxRelay.cancel(jid) }
      end

      # No job would ever release this lock.
      def unlock_after_rollback(job)
        transaction = Databases.with_pool { |pool| Transactions.current(pool) if Transactions.writable?(pool) }
        return unless transaction

        Transactions.at_end(transaction) do |committed|
          OtherGems.release_lock(job) unless committed
        rescue StandardError => e
          # An error here would hide the reason for the rollback.
          ::Sidekiq.logger.warn("outbox_relay: the lock of the rolled-back job #{job["jid"]} stays (#{e.class})")
        end
      end
    end

    # That gem releases the lock of a job that Sidekiq's API deletes from Redis.
    module Unlock
      def delete
        super.tap { |deleted| ::SidekiqUniqueJobs::Unlockable.delete!(item) if deleted && item["lock_digest"] }
      end
    end

    # The reaper deletes each lock whose job it does not find in Redis.
    module Reaper
      def belongs_to_job?(*, digest)
        (Databases.outbox? && OtherGems.lock_holders(digest).any? { |jid| OutboxRelay.find(jid) }) || super
      end
    end
  end
end
