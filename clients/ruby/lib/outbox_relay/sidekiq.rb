# frozen_string_literal: true

require "sidekiq"

require_relative "../outbox_relay" unless defined?(OutboxRelay::Outbox)
require_relative "sidekiq/job_attributes"
require_relative "sidekiq/job_message"
require_relative "sidekiq/job_writer"
require_relative "sidekiq/client"
require_relative "sidekiq/stored_jobs"
require_relative "sidekiq/api"
require_relative "sidekiq/development_relay"
require_relative "sidekiq/other_gems"
require_relative "sidekiq/skip_duplicates"
require_relative "sidekiq/results"

OutboxRelay::PrivateParts.check("sidekiq", Sidekiq::Client, :normalize_item, :raw_push)
Sidekiq::Client.prepend(OutboxRelay::SidekiqClient)
if defined?(Sidekiq::TransactionAwareClient)
  Sidekiq::TransactionAwareClient.prepend(OutboxRelay::SidekiqClient::TransactionAware)
end

Sidekiq.configure_server do |config|
  config.server_middleware { |chain| chain.add(OutboxRelay::SkipDuplicates) }
  config.on(:startup) { OutboxRelay::DevelopmentRelay.start if OutboxRelay.enabled && OutboxRelay.development_relay }
end

ActiveSupport.on_load(:active_job) do
  around_perform { |job, perform| OutboxRelay::SkipDuplicates.attempt(job, &perform) }
end
