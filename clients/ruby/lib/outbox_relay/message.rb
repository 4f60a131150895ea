# frozen_string_literal: true

require "active_support/core_ext/object/json"
require "json"
require "securerandom"
require "strscan"
require "time"

module OutboxRelay
  # Validates the fields of a message. PostgreSQL would refuse the same values, but it would abort the transaction and
  # quote the payload in its error. No error here quotes a value.
  module Message
    FIELDS = %i[kind payload key headers message_id sink dedupe_key on_duplicate max_wait max_attempts run_at expires_at
                priority].freeze
    ON_DUPLICATE = %w[keep replace debounce].freeze
    PRIORITIES = %w[urgent high normal low].freeze
    UUID = /\A\h{8}-?\h{4}-?\h{4}-?\h{4}-?\h{12}\z/
    SINKS = /\A[a-z0-9_-]{1,63}(,[a-z0-9_-]{1,63})*\z/
    ESCAPED_NUL = /(?<!\\)(?:\\\\)*\\u0000/
    # Ruby's parser also takes comments and unknown escapes, and PostgreSQL's does not.
    JSON_TOKEN = %r{[ \t\r\n\[\]{},:]++ | "(?:[^"\\\x00-\x1f]++ | \\["\\/bfnrt] | \\u\h{4})*+" | true | false | null |
                    -?(?:0|[1-9]\d*+)(?:\.\d++)?(?:[eE][+-]?\d++)?(?!\d)}x

    class << self
      # A row for Outbox.write: a Hash from column to text, without the fields that are nil.
      def build(kind:, payload:, **optional)
        unknown = optional.keys - FIELDS
        raise ArgumentError, "unknown keyword #{unknown.first.inspect}; expected #{FIELDS.join(", ")}" if unknown.any?

        fields = { kind:, payload:, message_id: SecureRandom.uuid, **optional.compact }
        fields.to_h { |name, value| [name, field(name, value)] }.tap { |row| check_duplicates(row) }
      end

      # The text of one of FIELDS.
      def field(name, value) = send(name, value)

      private

      def check_duplicates(row)
        debounce = row[:on_duplicate] == "debounce"
        expect(row[:dedupe_key] || !row[:on_duplicate], :on_duplicate, "a dedupe_key with it")
        expect(debounce || !row[:max_wait], :max_wait, "it only with on_duplicate: :debounce")
        expect(!debounce || (row[:run_at] && row[:max_wait]), :on_duplicate, "run_at (or a job's wait) and max_wait")
      end

      def kind(value)
        text(value, :kind).tap { |kind| expect(kind.length.between?(1, 255), :kind, "1 to 255 characters") }
      end

      def payload(value)
        return generate(value, :payload) unless value.is_a?(String)

        text(value, :payload).tap { |json| parse_strictly(json) }
      rescue JSON::ParserError
        raise InvalidMessage, "payload: expected JSON text in a String; pass a Hash, or call to_json", cause: nil
      end

      def parse_strictly(json)
        scanner = StringScanner.new(json)
        nil while scanner.skip(JSON_TOKEN)
        scanner.eos? ? JSON.parse(json) : raise(JSON::ParserError)
      end

      def key(value) = text(value, :key)

      def headers(value)
        expect(value.is_a?(Hash), :headers, "a Hash, got #{value.class}")
        generate(value, :headers).tap { |json| expect(!json.match?(ESCAPED_NUL), :headers, "text without NUL") }
      end

      def message_id(value)
        text(value, :message_id).tap { |id| expect(id.match?(UUID), :message_id, "a UUID") }
      end

      def sink(value)
        names = Array(value).map { |name| text(name, :sink) }.join(",")
        expect(names.match?(SINKS), :sink, "a sink's name (1 to 63 of a-z, 0-9, _, -), or an Array of them")
        expect(names.length <= 1024, :sink, "at most 1024 characters in all")
        expect(names.split(",").tally.values.all?(1), :sink, "each name once")
        names
      end

      def dedupe_key(value)
        text(value, :dedupe_key).tap { |key| expect(key.bytesize <= 1024, :dedupe_key, "at most 1024 bytes") }
      end

      def on_duplicate(value)
        expect(ON_DUPLICATE.include?(value.to_s), :on_duplicate, ":keep, :replace or :debounce")
        value.to_s
      end

      def max_wait(value)
        seconds = value.to_f if value.is_a?(Numeric) || value.is_a?(ActiveSupport::Duration)
        expect((0..(36_525 * 86_400)).cover?(seconds), :max_wait, "a duration such as 5.minutes, up to 100 years")
        format("%.6f seconds", seconds)
      end

      def max_attempts(value)
        expect(value.is_a?(Integer) && value.between?(1, (2**31) - 1), :max_attempts, "a positive 32-bit Integer")
        value.to_s
      end

      def run_at(value) = time(value, :run_at)

      def expires_at(value) = time(value, :expires_at)

      def priority(value)
        expect(PRIORITIES.include?(value.to_s), :priority, ":urgent, :high, :normal or :low")
        value.to_s
      end

      def time(value, field)
        value = value.from_now if value.is_a?(ActiveSupport::Duration)
        expect(value.acts_like?(:time), field, "a Time or a duration such as 5.minutes, got #{value.class}")
        expect(value.year.between?(1, 9999), field, "a year from 1 to 9999 (are these milliseconds?)")
        value.getutc.iso8601(6)
      end

      def text(value, field)
        expect([String, Symbol, Integer].any? { |type| value.is_a?(type) }, field, "a String, got #{value.class}")
        text = value.to_s
        text = text.encoding == Encoding::BINARY ? text.dup.force_encoding("UTF-8") : text.encode("UTF-8")
        expect(text.valid_encoding? && !text.include?("\0"), field, "valid UTF-8 without NUL")
        text
      rescue EncodingError
        raise InvalidMessage, "#{field}: expected valid UTF-8", cause: nil
      end

      def generate(value, field)
        JSON.generate(value.as_json)
      rescue JSON::JSONError, EncodingError
        raise InvalidMessage, "#{field}: expected valid UTF-8, nested at most 100 levels deep", cause: nil
      end

      def expect(condition, field, expected)
        raise InvalidMessage, "#{field}: expected #{expected}" unless condition
      end
    end
  end
end
