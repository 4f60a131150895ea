# frozen_string_literal: true

require "json"

module OutboxRelay
  module Report
    # The lines of a report by outcome and call site, with the change to make.
    class Summary
      ADVICE = {
        "after_commit" => "A crash just after the commit loses these jobs. Enqueue them in the transaction: replace " \
                          "after_commit with after_save, after_create_commit with after_create, and so on.",
        "no_transaction" => "If such a job belongs to a change of data, put both into one `transaction` block, on a " \
                            "database that has an outbox.",
        "direct" => "These jobs are enqueued in a transaction, but bypass the outbox. Set `sidekiq_options " \
                    "outbox_relay: true`, or `OutboxRelay.all_sidekiq_jobs = true`.",
        "rolled_back" => "The outbox drops these jobs with their transaction. If a job must run anyway, enqueue it " \
                         "outside the transaction.",
        "in_transaction" => "Through the outbox, these jobs commit with their data. No change is needed."
      }.freeze

      class << self
        # The summary of a file from the byte `offset` on.
        def read(path, offset: 0)
          File.open(path, encoding: "UTF-8") do |file|
            file.seek(offset)
            new(file.each_line.tally.filter_map { |text, count| parse(text)&.merge("count" => count) })
          end
        end

        # The outcomes in a value of OUTBOX_RELAY_REPORT_FAIL.
        def outcomes(text)
          names = text.to_s.split(",").map(&:strip)
          return names if (names - ADVICE.keys).empty?

          raise UsageError, "OUTBOX_RELAY_REPORT_FAIL: expected some of #{ADVICE.keys.join(",")}, got #{text.inspect}"
        end

        private

        # A full disk may have cut a line off.
        def parse(text)
          JSON.parse(text).then { |line| line if line.is_a?(Hash) && ADVICE.key?(line["outcome"]) }
        rescue JSON::ParserError
          nil
        end
      end

      def initialize(lines)
        @groups = lines.group_by do |line|
          line["direct"] && %w[in_transaction rolled_back].include?(line["outcome"]) ? "direct" : line["outcome"]
        end
      end

      # Prints the summary, and exits with 1 if a job has one of the outcomes in `failing`.
      def show(failing)
        puts "\nSend report: #{count(@groups.values.flatten)} jobs"
        ADVICE.each { |outcome, advice| puts "\n#{outcome}: #{advice}", rows(@groups[outcome]) if @groups[outcome] }
        found = failing & @groups.keys
        $stdout.flush
        abort "\nThe send report fails, because OUTBOX_RELAY_REPORT_FAIL forbids #{found.join(" and ")}." if found.any?
      end

      private

      def count(lines) = lines.sum { |line| line["count"] }

      def rows(lines)
        lines.group_by { |line| line.values_at("site", "task").join("  ") }.sort.map do |name, same|
          callers = same.filter_map { |line| line["caller"] }.uniq.sort
          name += "  (from #{callers.join(", ")})" if callers.any?
          "#{count(same).to_s.rjust(7)}  #{name}"
        end
      end
    end
  end
end
