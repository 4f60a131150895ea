# frozen_string_literal: true

module OutboxRelay
  # Reads messages from the outbox as the jobs that Sidekiq will get. The role must be allowed to read the outbox.
  module StoredJobs
    # `item` is Sidekiq's Hash, and `at` the due time in seconds since 1970, or nil for a job that is due.
    Job = Struct.new(:item, :at, :sink)

    PAGE_SIZE = 1000
    IS_JOB = "headers ? 'sidekiq' and jsonb_typeof(headers -> 'sidekiq') = 'object' and payload is not null"
    AT = "extract(epoch from coalesce(nullif(run_at, 'infinity'), to_timestamp((headers ->> 'relay.at')::float8)))"
    COLUMNS = "replace(message_id::text, '-', ''), kind, payload::text, headers ->> 'sidekiq', " \
              "extract(epoch from created_at)::float8, #{AT}::float8, sink".freeze

    class << self
      def readable? = Outbox.everywhere("select 1 where not has_table_privilege('relay.outbox', 'select')").none?

      def find(jid)
        sql = "select #{COLUMNS} from relay.outbox where #{IS_JOB} and message_id between $1 and $2 limit 1"
        Outbox.everywhere(sql, jid + ("0" * 8), jid + ("f" * 8)).map { |row| build(row) }.first
      end

      # Yields the due jobs of `queue`; without one, the scheduled jobs. The block may delete them.
      def each(queue)
        Databases.current.each do |model|
          after = nil
          until (rows = page(model, queue, after)).empty?
            rows.each { |row| yield build(row) }
            after = rows.last.first
          end
        end
      end

      # The Job for a row of COLUMNS.
      def build(row)
        message_id, kind, payload, header, created_at, at, sink = row
        attributes = JSON.parse(header)
        wrapper = attributes["class"] if JobMessage::WRAPPERS.include?(attributes["class"])
        item = { "queue" => "default", "retry" => true }.merge(
          attributes.compact.except("wrapped"), wrapper ? { "wrapped" => kind } : { "class" => kind },
          { "args" => [JSON.parse(payload)].flatten(1), "jid" => message_id[0, 24], "created_at" => created_at }
        )
        Job.new(item, at, sink)
      end

      private

      def page(model, queue, after)
        Databases.connection_to(model) { |connection| Outbox.run(connection, <<~SQL.squish, queue, after).rows }
          select distinct on (message_id) #{COLUMNS} from relay.outbox
           where #{IS_JOB} and ($2::uuid is null or message_id > $2::uuid)
             and (case when #{AT} is null then coalesce(headers #>> '{sidekiq,queue}', 'default') end)
                 is not distinct from $1::text
           order by message_id limit #{PAGE_SIZE}
        SQL
      end
    end
  end
end
