# frozen_string_literal: true

module OutboxRelay
  # Bypasses `enqueue_after_transaction_commit` (Rails 7.2 and later) while the outbox's database is in a transaction.
  # A job that is written after the commit is lost if the process dies in between.
  module EnqueueInTransaction
    DEFERRAL = "ActiveJob::EnqueueAfterTransactionCommit"

    class << self
      def install
        return unless ActiveJob::Base.respond_to?(:enqueue_after_transaction_commit)

        deferral = DEFERRAL.safe_constantize || PrivateParts.missing("activejob", DEFERRAL)
        PrivateParts.check("activejob", deferral, :raw_enqueue)
        ActiveJob::Base.prepend(OneJob)
        ActiveJob.singleton_class.prepend(ManyJobs)
      end

      def applies_to?(job)
        adapter = job.queue_adapter
        adapter.is_a?(ActiveJob::QueueAdapters::OutboxRelayAdapter) &&
          !adapter.opted_out?(job) && Databases.in_transaction?
      end

      # The implementation of `method` that comes after ours and after Rails' deferral.
      def undeferred(method)
        chain = Enumerator.produce(method) { |one| one.super_method or raise StopIteration }
        later = chain.drop_while { |one| ![OneJob, ManyJobs].include?(one.owner) }.drop(1)
        later.find { |one| !one.owner.name&.start_with?(DEFERRAL) }
      end
    end

    # For `perform_later`.
    module OneJob
      private

      def raw_enqueue
        return super unless EnqueueInTransaction.applies_to?(self)

        # A job class may define `method`.
        EnqueueInTransaction.undeferred(Kernel.instance_method(:method).bind_call(self, :raw_enqueue)).call
      end
    end

    # For `perform_all_later`, which Rails defers from 8.1 on.
    module ManyJobs
      def perform_all_later(*jobs)
        ours, others = jobs.flatten.partition { |job| EnqueueInTransaction.applies_to?(job) }
        EnqueueInTransaction.undeferred(method(:perform_all_later)).call(ours) if ours.any?
        super(others) if others.any?
      end
    end
  end
end
