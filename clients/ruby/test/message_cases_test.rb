# frozen_string_literal: true

require_relative "test_helper"

# The gem accepts and refuses the same messages as SQL and Python.
class MessageCasesTest < OutboxTest
  JSON.load_file(File.join(__dir__, "message_cases.json")).fetch("cases").each do |name, one|
    define_method(:"test_#{one["wrong"] ? "refused" : "accepted"}_#{name.tr(" ", "_")}") do
      if one["wrong"]
        assert_includes assert_raises(OutboxRelay::InvalidMessage) { publish(one["fields"]) }.message, one["wrong"]
      else
        publish(one["fields"])
      end

      assert_equal one.key?("wrong"), rows.empty?
    end
  end

  private

  def publish(given)
    fields = { kind: "a", payload: "{}", **given.to_h { |name, value| [name.to_sym, value_of(name, value)] } }
    OutboxRelay.publish(fields.delete(:kind), fields.delete(:payload), **fields)
  end

  def value_of(name, value)
    return value.seconds if %w[run_at expires_at max_wait].include?(name)

    value.is_a?(Hash) && value.key?("repeat") ? value["repeat"] * value["times"] : value
  end
end
