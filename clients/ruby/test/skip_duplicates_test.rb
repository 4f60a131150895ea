# frozen_string_literal: true

require_relative "test_helper"

class SkipDuplicatesTest < OutboxTest
  class BillingWorker < RedisWorker
    sidekiq_options skip_duplicates: "BillingRecord"
  end

  class FlakyJob < ActiveJob::Base
    sidekiq_options skip_duplicates: true
    retry_on IOError, ActiveRecord::StatementInvalid, wait: 0
    discard_on EOFError

    def perform(trouble)
      Run.note("run #{executions}")
      return if executions > 1

      trouble == "sql" ? Run.connection.execute("select 1 / 0") : raise(trouble.constantize)
    end
  end

  def setup
    super
    @jid = SecureRandom.hex(12)
  end

  def test_job_runs_once_for_each_class_and_jid
    2.times { deliver(ChargeWorker) { Run.note("first") } }
    2.times { deliver(RedisWorker, "wrapped" => "ChargeJob") { Run.note("other class") } }
    deliver(ChargeWorker, "jid" => SecureRandom.hex(12)) { Run.note("other jid") }

    assert_equal ["first", "other class", "other jid"], names
  end

  def test_job_without_the_option_runs_each_time_and_in_no_transaction
    2.times { deliver(RedisWorker) { Run.note(Run.connection.transaction_open?.to_s) } }

    assert_equal %w[false false], names
  end

  def test_failure_rolls_back_work_jobs_and_record
    assert_raises(IOError) { deliver(ChargeWorker) { Run.note("failed") && ShipJob.perform_later && raise(IOError) } }
    deliver(ChargeWorker) { Run.note("retried") }

    assert_equal [["retried"], []], [names, kinds]
  end

  %w[IOError sql].each do |trouble|
    define_method(:"test_retry_on_#{trouble}_applies_the_writes_once") do
      2.times { deliver_active(FlakyJob.new(trouble).serialize, @jid) }

      assert_equal [[], 1], [names, rows.size]
      deliver_active(JSON.parse(rows.first["payload"]).first, written_jids.first)

      assert_equal ["run 2"], names
    end
  end

  def test_discard_on_rolls_back
    deliver_active(FlakyJob.new("EOFError").serialize, @jid)

    assert_equal [[], []], [names, kinds]
  end

  def test_option_of_one_push
    2.times { deliver(RedisWorker, "skip_duplicates" => true) { Run.note("once") } }

    assert_equal ["once"], names
  end

  def test_shutdown_rolls_back
    assert_raises(Sidekiq::Shutdown) { deliver(ChargeWorker) { Run.note("stopped") && raise(Sidekiq::Shutdown) } }
    deliver(ChargeWorker) { Run.note("requeued") }

    assert_equal ["requeued"], names
  end

  def test_jobs_own_transaction_can_roll_back
    deliver(ChargeWorker) do
      Run.note("kept")
      rolled_back { Run.note("lost") }
    end

    assert_equal ["kept"], names
  end

  def test_option_names_the_database
    assert_raises(IOError) { deliver(BillingWorker) { PlainWorker.perform_async && raise(IOError) } }
    2.times { deliver(BillingWorker) { PlainWorker.perform_async } }

    assert_equal [[], ["PlainWorker"]], [kinds, kinds(BillingRecord)]
  end

  if defined?(Sidekiq::IterableJob)
    class Import
      include Sidekiq::IterableJob

      sidekiq_options skip_duplicates: true
    end

    def test_iterable_job_is_refused
      assert_match(/IterableJob/, assert_raises(OutboxRelay::UsageError) { deliver(Import) { flunk } }.message)
    end
  end

  private

  def deliver(job_class, attributes = {}, &)
    OutboxRelay::SkipDuplicates.new.call(job_class.new, { "jid" => @jid, **attributes }, "default", &)
  end

  def deliver_active(data, jid)
    deliver(RedisWorker, "wrapped" => data["job_class"], "jid" => jid) do
      ActiveJob::Base.deserialize(data.merge("provider_job_id" => jid)).perform_now
    end
  end

  def names = Run.order(:id).pluck(:name)
end
