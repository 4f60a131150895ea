# frozen_string_literal: true

module OutboxRelay
  module Report
    # The modules that watch Active Record, Active Job and Sidekiq. They note a job at the application's call, even if
    # a setting defers its push until the commit, because the outbox writes the job at the call.
    module Hooks
      # The items that Sidekiq's transactional client has taken, and will give to the plain client.
      DEFERRED = ObjectSpace::WeakMap.new

      class << self
        def install
          ActiveSupport.on_load(:active_record) { Hooks.watch_active_record }
          # ManyJobs has to precede the deferral that Rails installs while it starts.
          watch = proc { ActiveSupport.on_load(:active_job) { Hooks.watch_active_job } }
          defined?(Railtie) ? Railtie.config.after_initialize(&watch) : watch.call
          ::Sidekiq::Client.prepend(Client) if defined?(SidekiqClient)
          ::Sidekiq::TransactionAwareClient.prepend(DeferringClient) if defined?(::Sidekiq::TransactionAwareClient)
        end

        def watch_active_record
          ActiveRecord::ConnectionAdapters::AbstractAdapter.prepend(Connection)
          ActiveRecord::ConnectionAdapters::TransactionManager.name # loads the class Transaction
          PrivateParts.check("activerecord", ActiveRecord::ConnectionAdapters::Transaction, :commit_records)
          ActiveRecord::ConnectionAdapters::Transaction.prepend(Transaction)
        end

        def watch_active_job
          ActiveJob::Base.prepend(OneJob)
          ActiveJob::Callbacks.singleton_class.set_callback(:execute, :around) { |_, job| Context.as_worker(&job) }
          ActiveJob.singleton_class.prepend(ManyJobs) if ActiveJob.respond_to?(:perform_all_later)
        end

        # A retry is left out: the application has no call to move.
        def active_jobs(jobs, options = {}, &)
          lines = jobs.reject { |job| job.executions&.positive? }.map do |job|
            option = options.fetch(:outbox_relay) { job.outbox_relay_option("outbox_relay") }
            { task: job.class.name, direct: option == false }
          end
          Report.sending(lines, &)
        end

        def sidekiq_jobs(item, count = 1, &block)
          return yield if !item.is_a?(Hash) || item["wrapped"] || SidekiqClient.moved?(item)

          option = SidekiqClient.options_of(item).fetch(SidekiqClient::OPTION, OutboxRelay.all_sidekiq_jobs)
          Report.sending([{ task: item["class"].to_s, direct: !option }] * count) { Context.as_worker(&block) }
        end
      end

      # Prepended to Active Record's adapters.
      module Connection
        def transaction(*, **) = Context.joining(current_transaction) { super }
      end

      # Prepended to Active Record's transactions. Every kind of callback after a commit runs in this method.
      module Transaction
        def commit_records = Context.after_commit { super }
      end

      # For `perform_later`.
      module OneJob
        def enqueue(options = {}) = Hooks.active_jobs([self], options) { super }
      end

      # For `perform_all_later`, which always returns nil.
      module ManyJobs
        def perform_all_later(*jobs) = Hooks.active_jobs(jobs.flatten) { [super] }.first
      end

      # Prepended to Sidekiq::Client.
      module Client
        def push(item) = DEFERRED.key?(item) ? Context.as_worker { super } : Hooks.sidekiq_jobs(item) { super }

        def push_bulk(items) = Hooks.sidekiq_jobs(items, items["args"].try(:size) || 1) { super }
      end

      # Prepended to the client of `Sidekiq.transactional_push!`.
      module DeferringClient
        def push(item)
          DEFERRED[item] = item
          Hooks.sidekiq_jobs(item) { super }
        end
      end
    end
  end
end
