# frozen_string_literal: true

module OutboxRelay
  # Connects the gem to a Rails application, once that is configured.
  class Railtie < Rails::Railtie
    # Adapters that nobody takes for the outbox by mistake.
    EXPECTED_ADAPTERS = %w[outbox_relay test inline async].freeze

    # EnqueueInTransaction has to precede the deferral that Rails has installed by now.
    config.after_initialize do
      ActiveSupport.on_load(:active_job) do
        ActiveSupport.on_load(:active_record) do
          require_relative "enqueue_in_transaction"
          EnqueueInTransaction.install
        end
      end
    end

    # Without a query, because an application must start while its database is down.
    config.after_initialize do |app|
      used = OutboxRelay.all_sidekiq_jobs || app.config.try(:active_job)&.queue_adapter.to_s == "outbox_relay"
      next unless used && OutboxRelay.enabled

      ActiveSupport.on_load(:active_record) do
        Databases.require_postgresql(configurations.configs_for(env_name: Rails.env))
      end
    end

    config.after_initialize do |app|
      OtherGems.install if defined?(OtherGems)
      next if Rails.env.test? || !OutboxRelay.enabled

      app.executor.to_complete { RelayWatch.check }
      at_exit { RelayWatch.check }
      adapter = app.config.try(:active_job)&.queue_adapter
      if OutboxRelay.job_sink && adapter.is_a?(Symbol) && !EXPECTED_ADAPTERS.include?(adapter.to_s)
        Rails.logger.warn("outbox_relay: Active Job's queue adapter is :#{adapter}, so its jobs bypass the outbox")
      end
    end

    rake_tasks { load File.expand_path("tasks.rb", __dir__) }
  end
end
