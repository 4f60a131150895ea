# frozen_string_literal: true

module OutboxRelay
  # Keeps the outbox's options of Active Job's `set` and `enqueue` on the job. Rails would drop them.
  module JobOptions
    NAMES = %i[dedupe_key on_duplicate max_wait key expires_at max_attempts outbox_priority outbox_relay
               run_at sink].freeze
    # Other adapters would ignore these. The remaining names may be their own options.
    ONLY_OURS = %i[dedupe_key on_duplicate max_wait outbox_priority].freeze
    ADAPTERS = %w[OutboxRelay Test Inline].map { |name| "ActiveJob::QueueAdapters::#{name}Adapter" }.freeze

    def self.install
      ActiveJob::Base.prepend(self)
      ActiveJob::Base.prepend(Setting) if ActiveJob::Base.method_defined?(:set)
    end

    # The options by name, as for Sidekiq's `set`.
    def outbox_relay_options = @outbox_relay_options || {}

    # The job's option, or else that of its class.
    def outbox_relay_option(name) = outbox_relay_options.fetch(name) { self.class.try(:get_sidekiq_options)&.[](name) }

    def enqueue(options = {}) = super(take_outbox_relay_options(options))

    # From Rails 7.0 on.
    module Setting
      def set(options = {}) = super(take_outbox_relay_options(options))
    end

    private

    # Returns the options for Rails.
    def take_outbox_relay_options(options)
      if Message::PRIORITIES.include?(options[:priority].to_s) && outbox_relay_adapter?
        options = { outbox_priority: options[:priority] }.merge(options.except(:priority).symbolize_keys)
      end
      ours = options.symbolize_keys.slice(*NAMES).compact
      @outbox_relay_options = outbox_relay_options.merge(ours.stringify_keys) if ours.any?
      refuse_outbox_relay_options(options)
      options
    end

    def refuse_outbox_relay_options(options)
      if options.key?(:skip_duplicates)
        raise UsageError, "skip_duplicates: expected it in the sidekiq_options of #{self.class}; a retry would lose it"
      end

      name = ONLY_OURS.find { |one| options[one] }
      return if name.nil? || !OutboxRelay.enabled
      return if outbox_relay_adapter? && outbox_relay_option("outbox_relay") != false

      raise UsageError, "#{name}: has no effect, as this #{self.class} does not use the queue adapter :outbox_relay, " \
                        "or has `outbox_relay: false`"
    end

    def outbox_relay_adapter? = self.class.queue_adapter.class.ancestors.any? { |one| ADAPTERS.include?(one.name) }
  end
end
