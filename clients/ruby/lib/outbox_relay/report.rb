# frozen_string_literal: true

require "fileutils"

require_relative "report/call_site"
require_relative "report/context"
require_relative "report/hooks"
require_relative "report/summary"

module OutboxRelay
  # The send report: a line of JSON for each job, which says whether the outbox can protect the job from a crash.
  # This file is loaded only if OUTBOX_RELAY_REPORT names the report's file.
  module Report
    class << self
      def start(path, failing)
        failing = Summary.outcomes(failing)
        FileUtils.mkdir_p(File.dirname(path))
        @file = File.open(File.expand_path(path), "ab").tap { |file| file.sync = true }
        Hooks.install
        offset = @file.size
        after_tests { Summary.read(@file.path, offset:).show(failing) }
      rescue SystemCallError => e
        raise UsageError, "OUTBOX_RELAY_REPORT: expected a file that can be written: #{e.message}"
      end

      # Records the jobs that the block sends. `jobs` has the fields of each line. The block's result is false or nil
      # if a callback or a middleware has stopped the job.
      def sending(jobs)
        transaction = Context.transaction
        outcome = Context.after_commit? ? "after_commit" : "no_transaction"
        result = true # an inline job that raises has been sent
        result = yield
      ensure
        record(jobs, transaction, outcome) if result
      end

      private

      def record(jobs, transaction, outcome)
        site = CallSite.fields or return
        lines = jobs.map { |job| job.merge(site) }
        return append(lines, outcome) unless transaction

        Transactions.at_end(transaction) { |committed| append(lines, committed ? "in_transaction" : "rolled_back") }
      end

      # One write, so that the lines of several processes do not mix.
      def append(lines, outcome)
        @file.write(lines.map { |line| "#{JSON.generate({ outcome:, **line })}\n" }.join)
      rescue SystemCallError, IOError => e
        warn "outbox_relay: the send report is incomplete: #{e.message}" unless @warned
        @warned = true
      end

      # Minitest runs its tests in `at_exit`, whose blocks run in reverse order.
      def after_tests
        pid = Process.pid
        finish = proc { yield if Process.pid == pid && (minitest? || defined?(::RSpec::Core::Runner)) }
        minitest? ? ::Minitest.after_run(&finish) : at_exit(&finish)
      end

      def minitest? = defined?(::Minitest.autorun) && ::Minitest.class_variable_get(:@@installed_at_exit)
    end
  end
end
