# frozen_string_literal: true

require_relative "test_helper"

class PublishTest < OutboxTest
  INVALID = {
    kind: [nil, "", "x" * 256, "a\0b", ["a"]],
    payload: ["secret", "/* x */ {}", "{} // x", '"\\q"', '"\u12"', %("\t"), "[01]", "[2.]", "[-]", "[1,]", "\f1",
              "\xFF", { "secret" => "\xFF".b }, 101.times.inject([]) { |inner, _| [inner] }],
    key: ["secret\0", Object.new, 1.5, "\xFF"],
    headers: ["secret", { "secret" => "\0" }],
    message_id: ["secret", 7],
    sink: ["Orders", "a, b", "", [], %w[a a]],
    dedupe_key: ["é" * 513],
    max_attempts: [0, "3", 2**31],
    run_at: [300, "tomorrow", Date.new(2030, 1, 1), Time.at(1_900_000_000_000)],
    expires_at: [60],
    on_duplicate: %i[secret keep],
    max_wait: [-1, "secret", 60],
    priority: [1, "secret", :highest]
  }.freeze

  def test_event_commits_and_rolls_back_with_the_transaction
    rolled_back { OutboxRelay.publish("order.lost", { id: 1 }) }
    id = Order.transaction { OutboxRelay.publish("order.paid", { id: 42, note: "<é>" }, key: 42) }

    assert_equal [["order.paid", '{"id":42,"note":"<é>"}', "42", "unrouted", id.delete("-")]],
                 rows.pluck("kind", "payload", "key", "sink", "message_id")
  end

  def test_savepoint_rolls_back_only_its_own_event
    Order.transaction do
      OutboxRelay.publish(:kept, {})
      Order.transaction(requires_new: true) { OutboxRelay.publish(:lost, {}) && raise(ActiveRecord::Rollback) }
    end

    assert_equal ["kept"], kinds
  end

  def test_every_field_is_stored
    id = SecureRandom.uuid
    time = Time.new(2040, 1, 2, 3, 4, 5.25, "+05:30")

    assert_equal id, OutboxRelay.publish("a", [1], headers: { trace: "\\u0000" }, message_id: id, sink: %i[one two],
                                                   max_attempts: 3, run_at: time.to_datetime, expires_at: time + 1)
    assert_equal [['{"trace": "\\\\u0000"}', id.delete("-"), 3, time.to_f, time.to_f + 1]] * 2,
                 rows.pluck("headers", "message_id", "max_attempts", "run_at", "expires_at")
    assert_equal %w[one two], rows.pluck("sink").sort
  end

  def test_priority_is_a_symbol_or_a_string
    [:urgent, "low", nil].each { |priority| OutboxRelay.publish("a", {}, priority:) }

    assert_equal ["urgent", "low", nil], rows.pluck("priority")
  end

  def test_duration_counts_from_now
    earliest = 5.minutes.from_now.to_i
    OutboxRelay.publish("a", {}, run_at: 5.minutes)

    assert_includes earliest..(5.minutes.from_now.to_f), rows.first["run_at"]
  end

  def test_string_is_json_text_and_keeps_its_bytes
    text = %({"b": 1.0,\n "a": "'; drop table orders; -- \\u00e9 é"})
    [text, text.b, text.encode("ISO-8859-1")].each { |payload| OutboxRelay.publish("signed", payload) }

    assert_equal [text] * 3, rows.pluck("payload")
  end

  def test_duplicate_returns_nil
    refute_nil OutboxRelay.publish("a", {}, dedupe_key: "once")
    assert_nil OutboxRelay.publish("a", {}, dedupe_key: "once")
    assert_equal ["a"], kinds
  end

  def test_query_cache_swallows_no_event
    id = SecureRandom.uuid
    Order.cache { 2.times { OutboxRelay.publish("a", {}, message_id: id) } }

    assert_equal %w[a a], kinds
  end

  def test_invalid_field_is_named_and_leaves_the_transaction_usable
    Order.transaction do
      INVALID.each { |field, values| values.each { |value| assert_refused(field, value) } }
      OutboxRelay.publish("valid", nil)
    end

    assert_equal [%w[valid null]], rows.pluck("kind", "payload")
  end

  def test_unknown_keyword_is_named
    assert_match(/:kye/, assert_raises(ArgumentError) { OutboxRelay.publish("a", {}, kye: nil) }.message)
  end

  def test_payload_is_not_logged
    [ApplicationRecord, BillingRecord].each do |model|
      OutboxRelay.using(model) { OutboxRelay.publish("a", { card: "4111-hidden" }) }
    end

    assert_includes Shop::LOG.string, "insert into relay.outbox"
    refute_includes Shop::LOG.string, "4111-hidden"
  end

  def test_role_relay_writer_is_enough
    Order.transaction do
      Order.connection.execute("set local role relay_writer")
      OutboxRelay.publish("a", {}, key: "k", dedupe_key: "d", run_at: 1.hour, expires_at: 2.hours)
      PlainWorker.perform_in(60)
    end

    assert_equal %w[a PlainWorker], kinds
  end

  private

  def assert_refused(field, value)
    fields = { kind: "a", payload: {}, field => value }
    error = assert_raises(OutboxRelay::InvalidMessage, field.to_s) do
      OutboxRelay.publish(fields.delete(:kind), fields.delete(:payload), **fields)
    end

    assert_match(/\A#{field}: expected/, error.message)
    refute_includes [error, error.cause].join, "secret"
  end
end
