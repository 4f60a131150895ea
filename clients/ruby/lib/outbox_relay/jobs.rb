# frozen_string_literal: true

module OutboxRelay
  # A job that waits in the outbox. `run_at` is nil if it is due.
  PendingJob = Struct.new(:jid, :class_name, :queue, :run_at)

  # Finds and changes pending jobs, in each database that has an outbox.
  module Jobs
    JID = /\A[0-9a-f]{24}\z/

    class << self
      def jid?(value) = value.is_a?(String) && value.match?(JID)

      def find(jid)
        sql = "select kind, queue, extract(epoch from run_at)::pg_catalog.float8 from relay.find_job($1)"
        class_name, queue, run_at = Outbox.everywhere(sql, checked(jid)).first
        PendingJob.new(jid, class_name, queue, run_at && Time.at(run_at)) if class_name
      end

      def cancel(jid, dedupe_key)
        suffix, name = target(jid, dedupe_key)
        Outbox.everywhere("select 1 where relay.cancel#{suffix}($1)", name).any?
      end

      def reschedule(jid, dedupe_key, run_at)
        suffix, name = target(jid, dedupe_key)
        time = Message.field(:run_at, run_at) unless run_at.nil?
        Outbox.everywhere("select 1 where relay.reschedule#{suffix}($1, $2)", name, time).any?
      end

      private

      # The end of the SQL function's name, and its first argument.
      def target(jid, dedupe_key)
        raise UsageError, "expected either a jid or dedupe_key:" if jid.nil? == dedupe_key.nil?

        jid ? ["_job", checked(jid)] : ["", Message.field(:dedupe_key, dedupe_key)]
      end

      def checked(jid)
        return jid if jid?(jid)

        raise UsageError, "jid: expected 24 lower-case hex digits: the result of perform_async, or an Active Job's " \
                          "provider_job_id (not its job_id)"
      end
    end
  end
end
