# frozen_string_literal: true

require_relative "test_helper"

# Finding, cancelling and rescheduling a job, by the gem and by Sidekiq's API.
class CancelTest < OutboxTest
  LATER = Time.utc(2040, 1, 2, 3, 4, 5.25)

  def test_find_reschedule_and_cancel_by_jid
    jid = PlainWorker.perform_in(1.hour)

    assert OutboxRelay.reschedule(jid, run_at: LATER)
    assert_equal [jid, "PlainWorker", "low", LATER], OutboxRelay.find(jid).to_a
    rolled_back { assert OutboxRelay.cancel(jid) }

    assert OutboxRelay.reschedule(jid, run_at: nil)
    assert_nil OutboxRelay.find(jid).run_at
    assert OutboxRelay.cancel(jid)
    assert_nil OutboxRelay.find(jid)
    assert_equal [false, false], [OutboxRelay.cancel(jid), OutboxRelay.reschedule(jid, run_at: nil)]
  end

  def test_by_dedupe_key_and_in_a_second_database
    jid = BillingRecord.transaction { ShipJob.set(dedupe_key: 7).perform_later.provider_job_id }

    assert OutboxRelay.reschedule(dedupe_key: 7, run_at: LATER)
    assert_equal ["ShipJob"], schedule.map(&:display_class)
    assert_equal LATER, OutboxRelay.find(jid).run_at
    assert OutboxRelay.cancel(dedupe_key: 7)
    assert_empty kinds(BillingRecord)
  end

  def test_what_is_no_jid_is_refused
    [nil, "", ShipJob.new.job_id, 7].each { |jid| assert_raises(OutboxRelay::UsageError) { OutboxRelay.cancel(jid) } }
    assert_nil schedule.find_job("mine")
  end

  def test_job_that_redis_may_have_is_not_cancelled_silently
    jid = PlainWorker.perform_in(1.hour)
    Order.connection.execute("update relay.outbox set prior_tokens = array[gen_random_uuid()]")
    entry = schedule.find_job(jid)
    entry.define_singleton_method(:sleep) { |_| nil }

    refute OutboxRelay.cancel(jid)
    assert_raises(OutboxRelay::TooLate) { entry.delete }
  end

  def test_entry_is_what_sidekiq_would_show
    jids = [true, false].map { |outbox_relay| PlainWorker.set(outbox_relay:).perform_at(LATER, 1, [2]) }
    ours, theirs = jids.map { |jid| schedule.find_job(jid) }

    assert_equal(*[theirs, ours].map { |entry| [entry.item.except("jid", "created_at"), entry.at, entry.queue] })
    assert_equal jids, schedule.map(&:jid)
  end

  CANCELS = {
    find_job: ->(set, jid) { set.find_job(jid).delete },
    select: ->(set, _) { set.select { |job| job.klass == "PlainWorker" && job.args == ["gone"] }.each(&:delete) },
    scan: ->(set, _) { set.scan('"gone"').each(&:delete) },
    fetch: ->(set, jid) { set.fetch(LATER.to_f, jid).first.delete },
    range: ->(set, _) { set.fetch((LATER.to_f - 1)..(LATER.to_f + 1)).each(&:delete) },
    delete: ->(set, jid) { set.delete(LATER.to_f, jid) },
    kill: ->(set, jid) { set.find_job(jid).kill }
  }.freeze

  CANCELS.each do |name, cancel|
    define_method(:"test_schedule_cancels_by_#{name}") do
      kept = PlainWorker.perform_in(1.hour, "kept")
      cancel.call(schedule, PlainWorker.perform_at(LATER, "gone"))

      assert_equal [kept], written_jids
    end
  end

  def test_entry_is_rescheduled_and_enqueued
    entry = schedule.find_job(PlainWorker.perform_in(1.hour))
    entry.reschedule(LATER)

    assert_equal [LATER.to_f], rows.pluck("run_at")
    entry.add_to_queue

    assert_equal [[], [entry.jid]], [schedule.to_a, Sidekiq::Queue.new("low").map(&:jid)]
  end

  def test_queue_has_its_due_jobs
    jid, = Array.new(2) { PlainWorker.perform_async }
    others = [PlainWorker.perform_in(1.hour), PlainWorker.set(queue: "other").perform_async]

    assert_nil Sidekiq::Queue.new("other").find_job(jid)
    assert Sidekiq::Queue.new("low").find_job(jid).delete
    Sidekiq::Queue.new("low").clear

    assert_equal others, written_jids
  end

  def test_clear_reads_every_page_and_leaves_other_sinks
    Sidekiq::Client.push_bulk("class" => PlainWorker, "args" => [[]] * 3, "at" => LATER.to_f)
    other = PlainWorker.set(outbox_relay: "other").perform_at(LATER)
    stub_const(OutboxRelay::StoredJobs, :PAGE_SIZE, 2) { schedule.clear }

    assert_equal [other], written_jids
  end

  def test_entry_follows_its_job_to_redis
    jid = PlainWorker.perform_at(LATER)
    entry = schedule.find_job(jid)
    OutboxRelay.cancel(jid)
    schedule.schedule(LATER, entry.item)

    assert entry.delete
    assert_equal [0, false], [schedule.size, entry.delete]
  end

  def test_writer_cancels_by_jid_and_is_told_that_it_cannot_list
    jid = PlainWorker.perform_at(LATER, "secret")
    Order.transaction do
      Order.connection.execute("set local role relay_writer")
      entry = schedule.find_job(jid)

      assert_equal ["PlainWorker", LATER], [entry.klass, entry.at]
      assert_raises(OutboxRelay::UsageError) { entry.args }
      assert_raises(OutboxRelay::UsageError) { schedule.to_a }
      assert entry.reschedule(LATER + 1) && entry.delete
      assert_empty schedule.to_a + Sidekiq::Queue.new.to_a
    end
  end

  private

  def schedule = Sidekiq::ScheduledSet.new

  def stub_const(owner, name, value)
    previous = owner.const_get(name)
    silence_warnings { owner.const_set(name, value) }
    yield
  ensure
    silence_warnings { owner.const_set(name, previous) }
  end
end
