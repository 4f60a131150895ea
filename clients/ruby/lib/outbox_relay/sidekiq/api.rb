# frozen_string_literal: true

require "set"
require "sidekiq/api"

module OutboxRelay
  # Adds the jobs that wait in the outbox to Sidekiq::ScheduledSet and Sidekiq::Queue, so that code which cancels or
  # reschedules jobs there finds them. The outbox is read before Redis, so a job that moves meanwhile is not missed.
  module SidekiqApi
    NEEDS_READ = "the database role may not read the outbox. Use find_job(jid) or OutboxRelay.cancel(jid), " \
                 "or `grant select on relay.outbox` to the role"
    WEB_UI = "/sidekiq/web/application.rb"

    # Whether this call of the API includes the outbox. The Web UI reads its lists from Redis, past the API, and its
    # buttons must not reach more than it lists. The application may load it at any time, so only the stack tells.
    def self.with_outbox?
      return false if !OutboxRelay.enabled || Thread.current[:outbox_relay_only_redis]

      caller_locations.none? { |frame| frame.path&.end_with?(WEB_UI) } && Databases.outbox?
    end

    # What the entries of both have in common. `@place` is the set or the queue.
    module Entry
      # How often, and at what interval in seconds, to look at a job that a relay is sending.
      LOOKS = 50
      INTERVAL_S = 0.1

      def args = super || raise(UsageError, "the arguments of job #{jid} are unknown: #{NEEDS_READ}")

      def delete = change(-> { OutboxRelay.cancel(jid) }, &:delete)

      private

      # Calls `in_outbox`, or yields Sidekiq's own entry if the job has reached Redis. False if it has left that, too.
      def change(in_outbox)
        LOOKS.times do
          return true if in_outbox.call
          return (moved = @place.find_job(jid)) ? yield(moved) : false unless OutboxRelay.find(jid)

          sleep INTERVAL_S
        end
        raise TooLate, "job #{jid} cannot be changed in the outbox: Redis may have it already, or it has expired"
      end
    end

    # An entry of a queue.
    class QueuedJob < ::Sidekiq::JobRecord
      include Entry

      def initialize(queue, job)
        super(::Sidekiq.dump_json(job.item), queue.name)
        @place = queue
      end
    end

    # An entry of the schedule.
    class ScheduledJob < ::Sidekiq::SortedEntry
      include Entry

      def initialize(set, job)
        super(set, job.at, ::Sidekiq.dump_json(job.item))
        @place = set
      end

      def reschedule(at)
        changed = change(-> { OutboxRelay.reschedule(jid, run_at: Time.at(at.to_f)) }) { |moved| moved.reschedule(at) }
        changed && (@score = at.to_f)
      end

      def add_to_queue = change(-> { OutboxRelay.reschedule(jid, run_at: nil) }, &:add_to_queue)
      alias retry add_to_queue

      def kill
        ::Sidekiq::DeadSet.new.kill(value) if args && delete
      end
    end

    # What the set and the queue have in common. They define `outbox_queue`, `outbox_entry` and `outbox_has_jobs`.
    module Place
      def find_job(jid) = find_in_outbox(jid) || without_outbox { super }

      def each(&)
        return to_enum(:each) unless block_given?

        with_outbox(->(_) { true }, ->(&block) { super(&block) }, &)
      end

      def clear
        each_own_entry(&:delete)
        super
      end
      alias 💣 clear # rubocop:disable Naming

      private

      def find_in_outbox(jid)
        pending = OutboxRelay.find(jid) if Jobs.jid?(jid) && SidekiqApi.with_outbox?
        return unless pending && belongs_here?(pending)

        known = { "class" => pending.class_name, "queue" => pending.queue, "jid" => jid }
        job = StoredJobs.readable? ? StoredJobs.find(jid) : StoredJobs::Job.new(known, pending.run_at.to_f)
        outbox_entry(job) if job
      end

      def belongs_here?(pending) = outbox_queue == (pending.run_at ? nil : pending.queue || "default")

      # Yields the outbox's entries that `wanted` accepts, and then the others that `in_redis` yields.
      def with_outbox(wanted, in_redis)
        seen = Set.new
        each_in_outbox { |job| outbox_entry(job).then { |entry| yield entry if wanted[entry] && seen.add?(entry.jid) } }
        in_redis.call { |entry| yield entry unless seen.include?(entry.jid) }
      end

      # Jobs for other sinks may be meant for another Redis, so emptying this one leaves them alone.
      def each_own_entry
        return if SidekiqClient.via?

        sink = OutboxRelay.job_sink&.to_s
        each_in_outbox { |job| yield outbox_entry(job) if sink.nil? || job.sink == sink }
      end

      def each_in_outbox(&)
        return unless SidekiqApi.with_outbox?
        return StoredJobs.each(outbox_queue, &) if StoredJobs.readable?
        return if Outbox.everywhere("select 1 where #{outbox_has_jobs}").none?

        raise UsageError, "jobs that wait in the outbox cannot be listed: #{NEEDS_READ}"
      end

      # Queue#find_job goes through `each`.
      def without_outbox
        Thread.current[:outbox_relay_only_redis] = true
        yield
      ensure
        Thread.current[:outbox_relay_only_redis] = false
      end
    end

    # Prepended to Sidekiq::Queue.
    module Queue
      include Place

      private

      def outbox_queue = name

      def outbox_entry(job) = QueuedJob.new(self, job)

      # With a relay, a due job is in the outbox only for a moment.
      def outbox_has_jobs = "relay.is_unattended()"
    end

    # Prepended to Sidekiq::ScheduledSet.
    module Schedule
      include Place

      def scan(match, count = 100, &)
        return to_enum(:scan, match, count) unless block_given?

        pattern = match.include?("*") ? match : "*#{match}*"
        with_outbox(->(entry) { File.fnmatch?(pattern, entry.value) }, ->(&block) { super(match, count, &block) }, &)
      end

      def fetch(score, jid = nil)
        found = jid ? [find_in_outbox(jid)].compact : to_enum(:each_in_outbox).map { |job| outbox_entry(job) }
        (found.select { |entry| score?(entry, score) } + super).uniq(&:jid)
      end

      def delete_by_jid(score, jid) = find_in_outbox(jid)&.delete || super
      alias delete delete_by_jid

      # Sidekiq 7.3 and later build `kill_all` and `retry_all` on it.
      def pop_each
        each_own_entry { |entry| yield entry.value, entry.score if entry.delete }
        super
      end

      private

      # The outbox keeps microseconds, and a Float of the caller has more digits.
      def score?(entry, score)
        first, last = score.is_a?(Range) ? [score.first, score.last] : [score, score]
        entry.score.between?(first.to_f - 1e-5, last.to_f + 1e-5)
      end

      def outbox_queue = nil

      def outbox_entry(job) = ScheduledJob.new(self, job)

      def outbox_has_jobs = "relay.has_scheduled_jobs()"
    end
  end
end

Sidekiq::Queue.prepend(OutboxRelay::SidekiqApi::Queue)
Sidekiq::ScheduledSet.prepend(OutboxRelay::SidekiqApi::Schedule)
