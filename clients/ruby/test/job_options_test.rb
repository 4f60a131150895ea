# frozen_string_literal: true

require_relative "test_helper"

class JobOptionsTest < OutboxTest
  def test_duplicate_job_is_not_written_and_has_no_jid
    jids = Array.new(2) { |number| PlainWorker.set(dedupe_key: "x").perform_async(number) }

    assert_equal [[written_jids.first, nil], ["[0]"]], [jids, rows.pluck("payload")]
    refute_includes rows.first["headers"], "dedupe_key"
  end

  def test_duplicates_in_a_bulk
    jids = PlainWorker.set(dedupe_key: "x").perform_bulk([[1], [2]])

    assert_equal [*written_jids, nil], jids
  end

  def test_duplicate_active_job_is_not_enqueued
    first, second = Array.new(2) { ShipJob.set(dedupe_key: "x").perform_later }

    assert_equal [first.provider_job_id], written_jids
    ActiveJob::VERSION::MAJOR < 7 ? assert_nil(second.provider_job_id) : refute(second)
  end

  if ActiveJob.respond_to?(:perform_all_later)
    def test_duplicates_among_many_active_jobs_and_their_order
      jobs = [nil, "x", "x", nil].map { |dedupe_key| ShipJob.new.set(dedupe_key:) }
      ActiveJob.perform_all_later(jobs)

      assert_equal [true, true, false, true], jobs.map(&:successfully_enqueued?)
      assert_equal jobs.filter_map(&:provider_job_id), written_jids
    end
  end

  def test_replace_and_debounce
    debounce = { dedupe_key: "d", on_duplicate: :debounce, max_wait: 1.minute }
    2.times do |number|
      PlainWorker.set(dedupe_key: "r", on_duplicate: :replace).perform_async(number)
      PlainWorker.set(debounce.dup).perform_in(1.hour, number)
      OutboxRelay.publish("event", [number], run_at: 1.hour, **debounce)
    end

    assert_equal ["[1]"] * 3, rows.pluck("payload")
    assert_operator rows.last["run_at"], :<=, 1.minute.from_now.to_f
  end

  def test_other_columns
    expiry = Time.utc(2040)
    options = { key: 42, expires_at: expiry, max_attempts: 3, priority: :urgent }
    PlainWorker.set(options).perform_async
    PlainWorker.set(options.merge(expires_at: expiry.to_f)).perform_async
    ShipJob.set(options).perform_later
    OrderMailer.with({}).receipt(nil).deliver_later(options)

    assert_equal [["42", expiry.to_f, 3, "urgent"]] * 4, rows.pluck("key", "expires_at", "max_attempts", "priority")
  end

  def test_wrong_option_is_refused_and_leaves_the_transaction_usable
    wrong = [{ on_duplicate: :replace }, { on_duplicate: :first, dedupe_key: "x" }, { max_wait: 5, dedupe_key: "x" },
             { on_duplicate: :debounce, dedupe_key: "x" }, { dedupe_key: [1] }, { run_at: 1.hour }, { sink: "a" },
             { expires_at: "tomorrow" }, { dedupe_key: "x", outbox_relay: false }]
    Order.transaction do
      wrong.product([[PlainWorker, :perform_async], [ShipJob, :perform_later]]) do |options, (job_class, enqueue)|
        error = assert_raises(OutboxRelay::Error, options.inspect) { job_class.set(options).public_send(enqueue) }

        assert_match(/\A#{options.keys.first}: /, error.message)
      end

      assert_equal [[], []], [kinds, in_redis("low") + in_redis("critical")]
    end
  end

  def test_option_is_refused_where_the_outbox_is_not_used
    assert_raises(OutboxRelay::UsageError) { RedisWorker.set(dedupe_key: "x").perform_async }
    other = Class.new(ActiveJob::Base) { self.queue_adapter = :sidekiq }

    assert_raises(OutboxRelay::UsageError) { other.set(dedupe_key: "x").perform_later }
    assert_raises(OutboxRelay::UsageError) { ShipJob.set(skip_duplicates: true).perform_later }
  end

  def test_one_active_job_can_opt_out
    ShipJob.set(outbox_relay: false).perform_later

    assert_equal [[], ["ShipJob"]], [kinds, in_redis("critical")]
  end

  def test_only_a_dedupe_key_makes_the_insert_speculative
    statements = []
    ActiveSupport::Notifications.subscribed(->(*, event) { statements << event[:sql] }, "sql.active_record") do
      [nil, "x"].each { |dedupe_key| OutboxRelay.publish("a", {}, dedupe_key:) }
    end

    assert_equal([false, true], statements.grep(/\Ainsert/).map { |sql| sql.include?("on conflict") })
  end
end
