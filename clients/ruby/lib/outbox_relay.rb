# frozen_string_literal: true

require "active_record"
require "active_support/core_ext/string/filters"

require_relative "outbox_relay/databases"
require_relative "outbox_relay/errors"
require_relative "outbox_relay/jobs"
require_relative "outbox_relay/message"
require_relative "outbox_relay/outbox"
require_relative "outbox_relay/own_pool"
require_relative "outbox_relay/private_parts"
require_relative "outbox_relay/relay_watch"
require_relative "outbox_relay/transactions"
require_relative "outbox_relay/version"

# Writes events and jobs to the table relay.outbox, in the application's own transaction.
module OutboxRelay
  @enabled = true
  @redis_fallback = true

  class << self
    # Whether the gem uses the outbox. With false, every job goes directly to Redis. Default: true.
    attr_accessor :enabled

    # Whether a job outside a transaction goes directly to Redis if the database fails. Default: true.
    attr_accessor :redis_fallback

    # Names of the Active Record classes whose databases have an outbox. Default (nil): the primary database.
    attr_accessor :databases

    # Name of the sink that gets all jobs. Default (nil): the relay's routes decide by the job's class name.
    attr_accessor :job_sink

    # Whether every Sidekiq job goes through the outbox, unless it has `sidekiq_options outbox_relay: false`.
    attr_accessor :all_sidekiq_jobs

    # Whether Sidekiq's process moves jobs from the outbox to Redis while no relay runs. Only for development.
    attr_accessor :development_relay

    # Writes an event in the current transaction. Without a transaction the event is committed at once.
    #
    # @param kind [String, Symbol] what the relay's routes match, such as "order.paid"
    # @param payload [#as_json, String] a String is JSON text, and is delivered byte for byte
    # @param fields [Hash] key, headers, message_id, sink, dedupe_key, on_duplicate, max_wait, max_attempts, run_at,
    #   expires_at, priority
    # @return [String, nil] the message_id; nil if a waiting message of its kind has the same dedupe_key
    # @raise [InvalidMessage, SchemaMismatch, UsageError]
    def publish(kind, payload, **fields)
      raise UsageError, "an event needs the outbox, but OutboxRelay.enabled is false" unless enabled

      message = Message.build(kind:, payload:, **fields)
      Databases.refuse_other_transaction
      message[:message_id] if Outbox.write([message]).positive?
    end

    # The job with this jid while it is in the outbox, as a PendingJob; else nil.
    def find(jid) = Jobs.find(jid)

    # Deletes the job with this jid, or the job or event with this dedupe_key, in the current transaction.
    #
    # @return [Boolean] false if it is not in the outbox, or a relay is sending it
    def cancel(jid = nil, dedupe_key: nil) = Jobs.cancel(jid, dedupe_key)

    # As `cancel`, but gives it another `run_at`: a Time, a duration from now, or nil for now.
    def reschedule(jid = nil, run_at:, dedupe_key: nil) = Jobs.reschedule(jid, dedupe_key, run_at)

    # Writes the block's messages to the database of `model`, whichever other transactions are open.
    def using(model, &)
      Databases.using(model, &)
    end
  end
end

ActiveSupport.on_load(:active_record) do
  require_relative "outbox_relay/schema"
  OutboxRelay::Transactions.check_private_parts
end
ActiveSupport.on_load(:active_job) do
  require_relative "active_job/queue_adapters/outbox_relay_adapter"
  require_relative "outbox_relay/job_options"
  OutboxRelay::JobOptions.install
end
require_relative "outbox_relay/railtie" if defined?(Rails::Railtie)

# Bundler activates all gems before it requires any, so the order of the Gemfile does not matter.
require_relative "outbox_relay/sidekiq" if defined?(Sidekiq) || Gem.loaded_specs.key?("sidekiq")

unless ENV.fetch("OUTBOX_RELAY_REPORT", "").empty?
  require_relative "outbox_relay/report"
  OutboxRelay::Report.start(ENV.fetch("OUTBOX_RELAY_REPORT"), ENV.fetch("OUTBOX_RELAY_REPORT_FAIL", nil))
end
