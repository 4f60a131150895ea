# frozen_string_literal: true

module OutboxRelay
  # Refuses the attributes of a job that the relay's Sidekiq sink would give up, long after the caller could notice.
  # Sidekiq's client takes them, but they would make a worker lose the job, or break the Web UI.
  module JobAttributes
    LOG_LEVELS = %w[debug info warn error fatal unknown].freeze
    COUNT = [->(value) { value.is_a?(Integer) && value >= 0 }, "a whole number"].freeze
    RULES = {
      "queue" => [/\A[^\x00-\x1f\x7f]+\z/, "a name without control characters"],
      "retry_queue" => [/./m, "a queue's name"],
      "retry_for" => [->(value) { value.is_a?(Numeric) && value <= 1_000_000_000 }, "seconds, up to 1000000000"],
      "tags" => [Array, "an Array"],
      "log_level" => [->(value) { value.is_a?(Integer) || LOG_LEVELS.include?(value.to_s.downcase) },
                      "#{LOG_LEVELS.join(", ")} or an Integer"],
      "backtrace" => [->(value) { value in true | /\A.{0,18}\z/m or (value.is_a?(Numeric) && value.abs < 2**63) },
                      "true, false or a number of lines"],
      "profile" => [->(value) { value in String | Numeric }, "a String"],
      "profiler_options" => [Hash, "a Hash"],
      "retry_count" => COUNT,
      "retries_used" => COUNT,
      "failed_at" => [Numeric, "a time as a number"],
      "retried_at" => [Numeric, "a time as a number"],
      "error_message" => [String, "a String"],
      "cattr" => [->(value) { value in Hash | Array }, "a Hash or an Array"]
    }.freeze
    NOT_FALSE = %w[queue cattr retries_used].freeze

    # @param attributes [Hash] as parsed from JSON
    def self.check(attributes)
      attributes.slice(*RULES.keys).compact.each do |name, value|
        rule, expected = RULES[name]
        next if (value in ^rule) || (value == false && !NOT_FALSE.include?(name))

        raise InvalidMessage, "#{name}: expected #{expected}"
      end
      return unless attributes.values_at("retry_count", "retry_for", "failed_at") in [Integer, Numeric, nil | false | 0]

      raise InvalidMessage, "failed_at: expected a time beside retry_count and retry_for"
    end
  end
end
