# frozen_string_literal: true

require_relative "test_helper"

# The warning in production, and the delivery in development.
class WithoutRelayTest < OutboxTest
  def test_warning_needs_a_due_message_and_no_relay
    assert_equal(0, warnings { PlainWorker.perform_in(1.hour) })
    assert_equal(1, warnings { 2.times { PlainWorker.perform_async && OutboxRelay::RelayWatch.check } })
    assert_equal(0, with_relay { warnings { PlainWorker.perform_async } })
  end

  def test_development_moves_due_jobs_in_their_order
    jids = [PlainWorker.perform_async(1, [2]), PlainWorker.perform_in(1.hour), PlainWorker.perform_async]
    PlainWorker.set(expires_at: 1.hour.ago).perform_async
    OutboxRelay.publish("event", {})
    OutboxRelay::DevelopmentRelay.deliver

    assert_equal([[jids[2], []], [jids[0], [1, [2]]]], pushed("low").map { |job| job.values_at("jid", "args") })
    assert_equal %w[PlainWorker PlainWorker event], kinds
  end

  def test_development_leaves_a_sink_to_a_relay_that_can_serve_it
    with_relay do
      Order.connection.execute("insert into relay.sinks (name) values ('sidekiq')")
      served = PlainWorker.perform_async
      PlainWorker.set(outbox_relay: "not_applied").perform_async
      OutboxRelay::DevelopmentRelay.deliver

      assert_equal [served], written_jids
    end
  end

  private

  def warnings
    OutboxRelay::RelayWatch.instance_variable_set(:@due_at, 0)
    before = Shop::LOG.string.scan("no relay runs").size
    yield
    OutboxRelay::RelayWatch.check
    Shop::LOG.string.scan("no relay runs").size - before
  end

  def with_relay
    result = nil
    rolled_back do
      Order.connection.execute("insert into relay.relays (worker) values ('one')")
      result = yield
    end
    result
  end
end
