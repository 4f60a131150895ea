# frozen_string_literal: true

module OutboxRelay
  # The statements that the gem runs. Names say pg_catalog because they run with the application's search_path.
  module Outbox
    # The condition that the row `o` is a duplicate which a commit or a relay's claim would drop.
    IS_DUPLICATE = <<~SQL.squish.freeze
      (o.on_duplicate is not distinct from 'drop' and exists (
        select from relay.outbox e
         where e.sink = o.sink and e.dedupe_key = o.dedupe_key and e.kind = o.kind and e.id < o.id
           and e.prior_tokens is null and (e.expires_at <= greatest(now(), nullif(e.run_at, 'infinity'))) is not true))
    SQL
    BATCH_SIZE = 1000
    TYPES = {
      payload: "json", headers: "jsonb", message_id: "uuid", max_attempts: "int4",
      run_at: "timestamptz", expires_at: "timestamptz", max_wait: "interval"
    }.freeze
    MISSING = %w[PG::UndefinedTable PG::UndefinedColumn PG::UndefinedFunction PG::InvalidSchemaName].freeze

    class << self
      # Inserts rows of Message.build, and returns how many of them were no duplicates by dedupe_key.
      def write(messages)
        messages.each_slice(BATCH_SIZE).sum { |batch| Databases.with_connection { |one| write_on(one, batch) } }
      end

      # As `write`, with one statement on this connection.
      def write_on(connection, batch)
        # Active Record logs the size of a binary parameter, not its content.
        rows = parameter(JSON.generate(batch), ActiveRecord::Type::Binary.new)
        run(connection, insert(batch.flat_map(&:keys).uniq), rows).length.tap { RelayWatch.note_write }
      end

      # Records `message_id` for `consumer` in the connection's transaction; true the first time.
      def first_delivery?(connection, consumer, message_id)
        sql = "select 1 where relay.first_delivery($1::pg_catalog.text, $2::pg_catalog.text)"
        run(connection, sql, consumer, message_id).length.positive?
      end

      # The rows of a statement from each database that has an outbox.
      def everywhere(sql, *parameters)
        return [] unless OutboxRelay.enabled

        Databases.current.flat_map { |model| Databases.connection_to(model) { |one| run(one, sql, *parameters).rows } }
      end

      # Runs a statement past the query cache, and returns its ActiveRecord::Result. A parameter is a String or nil.
      def run(connection, sql, *parameters)
        connection.exec_query(sql, "OutboxRelay", parameters.map { |value| parameter(value) })
      rescue ActiveRecord::StatementInvalid => e
        raise MISSING.include?(e.cause.class.name) ? mismatch(connection, e.cause) : e
      end

      private

      def mismatch(connection, error)
        SchemaMismatch.new(
          "database #{connection.pool.db_config.database} lacks the schema \"relay\", or its version is too old " \
          "(#{error.message.lines.first.strip}); run `bin/rails db:migrate` or `relay migrate`"
        )
      end

      def parameter(value, type = ActiveRecord::Type::String.new)
        value.is_a?(ActiveModel::Attribute) ? value : ActiveRecord::Relation::QueryAttribute.new("value", value, type)
      end

      # Names only the columns in use, since a role may have grants by column. `returning 1` needs no SELECT grant.
      # Only a dedupe_key can conflict, and `on conflict` makes each insert speculative, which costs time and WAL.
      def insert(columns)
        <<~SQL.squish
          insert into relay.outbox (#{columns.join(", ")})
          select #{columns.map { |name| "m.#{name}::pg_catalog.#{TYPES.fetch(name, "text")}" }.join(", ")}
            from pg_catalog.json_to_recordset(pg_catalog.convert_from($1::pg_catalog.bytea, 'UTF8')::pg_catalog.json)
              as m(#{columns.map { |name| "#{name} pg_catalog.text" }.join(", ")})
              #{"on conflict do nothing" if columns.include?(:dedupe_key)}
          returning 1
        SQL
      end
    end
  end
end
