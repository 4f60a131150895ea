# frozen_string_literal: true

require_relative "test_helper"

# Debian has neither job-iteration nor sidekiq-unique-jobs. These stand-ins have the parts that the gem touches.
module JobIteration
  module InterruptionAdapters
    @registry = { sidekiq: -> { :stopping } }

    def self.lookup(name) = @registry.fetch(name.to_sym, -> { false })
    def self.register(name, adapter) = @registry[name.to_sym] = adapter
  end
end

module SidekiqUniqueJobs
  HOLDERS = {} # rubocop:disable Style/MutableConstant
  Lock = Struct.new(:digest) { def locked_jids = [*HOLDERS[digest]] }
  LockConfig = Struct.new(:item) { def on_client_conflict = item["on_conflict"] }

  module Unlockable
    def self.unlock(item) = HOLDERS.delete_if { |*lock| lock == item.values_at("lock_digest", "jid") }
    def self.delete!(item) = HOLDERS.delete(item["lock_digest"])
  end

  module Orphans
    class RubyReaper
      def belongs_to_job?(_digest) = false
    end
  end

  module Middleware
    # A jid gets a lock that is free or its own. As the old job is never in Redis here, any other job is dropped.
    class Client
      attr_reader :item

      def call(_job_class, item, *, &)
        @item = item
        lock(&)
      end

      private

      def lock = (yield if (HOLDERS[item["lock_digest"]] ||= item["jid"]) == item["jid"])
    end
  end
end

OutboxRelay::OtherGems.install

class OtherGemsTest < OutboxTest
  def test_job_iteration_is_interrupted_as_with_sidekiq
    assert_equal :stopping, JobIteration::InterruptionAdapters.lookup(ShipJob.queue_adapter_name).call
  end

  def test_unique_job_replaces_one_in_the_outbox_and_keeps_its_lock
    %w[first second].each { |argument| push(argument) }
    rolled_back { push("lost") }

    assert_nil push("dropped", "log")
    assert_equal [['["second"]'], SidekiqUniqueJobs::HOLDERS.values], [rows.pluck("payload"), written_jids]
    assert SidekiqUniqueJobs::Orphans::RubyReaper.new.belongs_to_job?("d")
    Sidekiq::Queue.new("low").first.delete

    assert_empty SidekiqUniqueJobs::HOLDERS
  end

  def test_rollback_releases_only_the_lock_of_its_own_job
    rolled_back { push("lost", "log") }
    Order.transaction { push("kept", "log") }
    rolled_back { push("dropped", "log") }

    assert_equal [['["kept"]'], SidekiqUniqueJobs::HOLDERS.values], [rows.pluck("payload"), written_jids]
  end

  def teardown = SidekiqUniqueJobs::HOLDERS.clear

  private

  def push(argument, on_conflict = :replace)
    client = Sidekiq::Client.new
    client.middleware.add(SidekiqUniqueJobs::Middleware::Client)
    client.push("class" => PlainWorker, "args" => [argument], "lock_digest" => "d", "on_conflict" => on_conflict)
  ensure
    client.middleware.remove(SidekiqUniqueJobs::Middleware::Client)
  end
end
