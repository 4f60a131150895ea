# frozen_string_literal: true

require_relative "test_helper"

class SidekiqClientTest < OutboxTest
  def test_jobs_commit_and_roll_back_with_the_transaction
    push = proc { [PlainWorker.perform_async, PlainWorker.perform_in(60), *PlainWorker.perform_bulk([[1], [2]])] }
    rolled_back(&push)
    jids = Order.transaction(&push)

    assert_equal(jids, rows.map { |row| row["message_id"][0, 24] })
    assert_equal [0, 0], [in_redis("low").size, Sidekiq::ScheduledSet.new.size]
  end

  def test_perform_bulk_is_one_statement_for_a_thousand_jobs
    assert_equal(2, inserts { PlainWorker.perform_bulk(Array.new(1001) { |number| [number] }) })
    assert_equal Array.new(1001) { |number| "[#{number}]" }, rows.pluck("payload")
  end

  def test_only_classes_that_opted_in_use_the_outbox
    RedisWorker.perform_async
    PlainWorker.set(outbox_relay: false).perform_async
    RedisWorker.set(outbox_relay: true).perform_async(1)

    assert_equal [["[1]"], ["RedisWorker"], ["PlainWorker"]], [rows.pluck("payload"), in_redis, in_redis("low")]
  end

  def test_priority_is_for_the_outbox_only
    PlainWorker.set(outbox_priority: :high).perform_async
    PlainWorker.perform_async

    assert_equal ["high", nil], rows.pluck("priority")
    refute_includes rows.first["headers"], "priority"
  end

  def test_all_classes_at_once
    setting(OutboxRelay, :all_sidekiq_jobs, true) do
      RedisWorker.perform_async
      Sidekiq::Client.push("class" => "Elsewhere", "args" => [])
      RedisWorker.set(outbox_relay: false).perform_async
    end

    assert_equal [%w[RedisWorker Elsewhere], ["RedisWorker"]], [kinds, in_redis]
  end

  def test_scheduled_job_that_is_in_redis_stays_there
    RedisWorker.perform_in(60)
    setting(OutboxRelay, :all_sidekiq_jobs, true) { Sidekiq::ScheduledSet.new.first.add_to_queue }

    assert_equal [[], ["RedisWorker"]], [kinds, in_redis]
  end

  def test_job_in_a_batch_of_sidekiq_pro_goes_to_redis
    Thread.new do
      Thread.current[:sidekiq_batch] = Object.new
      PlainWorker.perform_async
    end.join

    assert_equal [[], ["PlainWorker"]], [kinds, in_redis("low")]
  end

  def test_client_middleware_can_change_and_stop_a_job
    assert_nil PlainWorker.perform_async("stopped by middleware")
    PlainWorker.perform_async

    assert_equal(["acme"], rows.map { |row| JSON.parse(row["headers"]).dig("sidekiq", "tenant") })
  end

  def test_one_client_can_push_both_ways
    client = Sidekiq::Client.new
    [PlainWorker, RedisWorker].each { |job_class| client.push("class" => job_class, "args" => []) }

    assert_equal [["PlainWorker"], ["RedisWorker"]], [kinds, in_redis]
  end

  def test_option_names_a_sink_and_without_job_sink_routes_decide
    PlainWorker.set(outbox_relay: :other).perform_async
    setting(OutboxRelay, :job_sink, nil) { PlainWorker.perform_async }

    assert_equal %w[other unrouted], rows.pluck("sink")
  end

  def test_own_redis_pool_needs_a_sink
    pool = ConnectionPool.new { flunk }
    error = assert_raises(OutboxRelay::UsageError) { Sidekiq::Client.via(pool) { PlainWorker.perform_async } }
    Sidekiq::Client.via(pool) { PlainWorker.set(outbox_relay: "shard").perform_async }

    assert_match(/PlainWorker is pushed to a Redis pool of its own/, error.message)
    assert_equal ["shard"], rows.pluck("sink")
  end

  def test_client_with_its_own_pool_needs_a_sink
    pool = ConnectionPool.new { flunk }
    client = Sidekiq::VERSION.to_i < 7 ? Sidekiq::Client.new(pool) : Sidekiq::Client.new(pool:)

    assert_raises(OutboxRelay::UsageError) { client.push("class" => PlainWorker, "args" => []) }
  end

  def test_class_that_is_pushed_by_its_name_uses_the_outbox
    push = proc do
      Sidekiq::Client.push("class" => "PlainWorker", "args" => [])
      Sidekiq::Client.push("class" => PlainWorker, "args" => [], "created_at" => Time.now.to_f)
      Sidekiq::Client.push_bulk("class" => "::PlainWorker", "args" => [[]])
    end
    rolled_back(&push)
    push.call

    assert_equal [3, []], [kinds.size, in_redis + in_redis("low")]
  end

  def test_what_the_sink_cannot_deliver_is_refused_at_once
    { queue: "a\nb", log_level: :loud, jid: "mine", outbox_relay: { sink: "a" } }.each do |name, value|
      error = assert_raises(OutboxRelay::Error) { PlainWorker.set(name => value).perform_async }

      assert_match(/\A#{name}: expected/, error.message)
    end
  end

  if defined?(Sidekiq::TransactionAwareClient)
    class AwareWorker < PlainWorker
      sidekiq_options client_class: Sidekiq::TransactionAwareClient
    end

    def test_transactional_push_waits_for_a_database_without_an_outbox
      wrapper = ActiveJob::QueueAdapters::SidekiqAdapter::JobWrapper
      options = wrapper.get_sidekiq_options.merge("client_class" => Sidekiq::TransactionAwareClient)
      setting(wrapper, :sidekiq_options_hash, options) do
        enqueue = proc { ShipJob.queue_adapter.enqueue(ShipJob.new) }
        rolled_back(LegacyRecord, &enqueue)
        LegacyRecord.transaction { enqueue.call.then { assert_empty kinds } }
      end

      assert_equal [["ShipJob"], []], [kinds, in_redis("critical")]
    end

    def test_transactional_push_also_waits_under_the_reading_role
      enqueue = proc { ActiveRecord::Base.connected_to(role: :reading) { AwareWorker.perform_async } }
      rolled_back(LegacyRecord, &enqueue)
      LegacyRecord.transaction { enqueue.call.then { assert_empty kinds } }

      assert_equal [AwareWorker.name], kinds
    end

    def test_transactional_push_does_not_defer_the_write
      rolled_back do
        AwareWorker.perform_async
        AwareWorker.set(outbox_relay: false).perform_async

        assert_equal [AwareWorker.name], kinds
      end

      assert_equal [[], []], [kinds, in_redis("low")]
    end
  end
end
