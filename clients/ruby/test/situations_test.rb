# frozen_string_literal: true

require_relative "test_helper"

# Wherever Sidekiq's own adapter can enqueue a job, ours can.
class SituationsTest < OutboxTest
  SITUATIONS = %i[other_shard locked_shard other_role reading_role prevented_writes full_pool read_only_transaction
                  after_rollback forks].freeze

  SITUATIONS.each do |name|
    define_method(:"test_job_is_enqueued_with_#{name}") do
      with_sidekiqs_adapter { send(name) { ShipJob.perform_later } }
      theirs = in_redis("critical")
      send(name) { ShipJob.perform_later }

      refute_empty theirs
      assert_equal [theirs, theirs], [kinds, in_redis("critical")]
    end
  end

  def test_job_in_another_shard_joins_the_transaction_of_the_unsharded_database
    rolled_back { other_shard { ShipJob.perform_later && PlainWorker.perform_async } }

    assert_empty kinds + in_redis("critical") + in_redis("low")
  end

  def test_failed_transaction_keeps_its_error_and_sends_what_sidekiq_sends
    with_sidekiqs_adapter { failed_transaction { ShipJob.perform_later } }
    failed_transaction { PlainWorker.set(outbox_relay: false).perform_async }
    failed_transaction { ShipJob.perform_later && PlainWorker.perform_async }

    assert_includes kinds, "PlainWorker"
    assert_equal in_redis("critical") + in_redis("low"), kinds
  end

  def test_job_joins_a_transaction_that_active_record_does_not_know
    Order.connection.execute("begin")
    PlainWorker.perform_async
    Order.connection.execute("rollback")

    assert_empty kinds + in_redis("low")
  end

  def test_many_threads_share_a_few_connections
    Array.new(20) { Thread.new { 5.times { PlainWorker.perform_async } } }.each(&:join)
    sessions = "select count(*) from pg_stat_activity where datname = current_database() and query = 'commit'"

    assert_equal 100, kinds.size
    assert_includes 1..OutboxRelay::OwnPool::SIZE, Order.connection.select_value(sessions)
  end

  def test_refused_job_goes_to_redis_and_the_next_job_to_the_outbox
    Order.connection.execute("alter table relay.outbox add constraint picky check (payload::text !~ 'classified')")
    jid = PlainWorker.set(outbox_priority: :high).perform_async("classified")
    PlainWorker.set(outbox_relay: false).perform_async("classified")
    theirs, ours = pushed("low")

    assert_equal [jid, theirs.keys.sort], [ours["jid"], ours.keys.sort]
    assert_equal [PlainWorker.perform_async], written_jids
    assert_includes Shop::LOG.string, "PG::CheckViolation"
    refute_includes Shop::LOG.string, '["classified"]'
  ensure
    Order.connection.execute("alter table relay.outbox drop constraint picky")
  end

  def test_switched_off_gem_runs_no_statement
    statements = []
    ActiveSupport::Notifications.subscribed(->(*, event) { statements << event[:sql] }, "sql.active_record") do
      setting(OutboxRelay, :enabled, false) do
        ShipJob.set(dedupe_key: "a", priority: :high).perform_later
        jid = PlainWorker.perform_in(60)

        refute OutboxRelay.cancel(jid)
        assert_equal [jid], Sidekiq::ScheduledSet.new.map(&:jid)
        assert_equal :ran, OutboxRelay::SkipDuplicates.new.call(ChargeWorker.new, { "jid" => jid }, "low") { :ran }
        assert_raises(OutboxRelay::UsageError) { OutboxRelay.publish("a", {}) }
      end
    end

    assert_equal [[], ["ShipJob"]], [statements, in_redis("critical")]
  end

  private

  def other_shard(&) = ActiveRecord::Base.connected_to(role: :writing, shard: :two, &)

  def other_role(&) = ActiveRecord::Base.connected_to(role: :archive, &)

  def reading_role(&block) = ActiveRecord::Base.connected_to(role: :reading) { Order.transaction(&block) }

  def prevented_writes(&) = ActiveRecord::Base.while_preventing_writes(&)

  # As in the middleware that selects a shard, from Rails 7.0 on.
  def locked_shard(&block)
    ActiveRecord::Base.connected_to(role: :reading, shard: :two) do
      Order.respond_to?(:prohibit_shard_swapping) ? Order.prohibit_shard_swapping(&block) : yield
    end
  end

  def full_pool(&)
    pool = Order.connection_pool
    pool.reap
    taken = Array.new(pool.size - pool.stat[:busy]) { pool.checkout }
    Thread.new(&).join
  ensure
    taken.each { |connection| pool.checkin(connection) }
  end

  def read_only_transaction
    Order.transaction do
      Order.connection.execute("set transaction read only")
      yield
      Order.count
    end
  end

  def after_rollback
    order = Order.new
    order.define_singleton_method(:rolledback!) { |**| yield }
    rolled_back { order.save! }
  end

  def failed_transaction
    error = assert_raises(ActiveRecord::StatementInvalid) do
      Order.transaction do
        Order.connection.execute("select 1 / 0")
      ensure
        yield
      end
    end

    assert_kind_of PG::DivisionByZero, error.cause
  end

  def forks(&block)
    yield
    children = Array.new(3) do
      fork do
        10.times(&block)
      ensure
        exit!
      end
    end
    10.times(&block)
    children.each { |pid| Process.wait(pid) }
  end
end
