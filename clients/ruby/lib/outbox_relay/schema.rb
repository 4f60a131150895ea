# frozen_string_literal: true

require "stringio"

module OutboxRelay
  # The schema "relay" in migrations and in db/schema.rb, which cannot express its functions and triggers.
  # The SQL is the application's file db/outbox_relay.sql, printed by the relay that the application uses.
  module Schema
    COMMAND = "relay migrate --sql > db/outbox_relay.sql"

    class << self
      # Creates the schema unless the database has it. `version` is the lowest version that the file may have.
      def create(connection, version: nil)
        return if connection.pool.db_config.adapter.match?(Databases::OTHER_ADAPTERS)

        connection.execute(script(version || 1)) unless exists?(connection)
      end

      def exists?(connection)
        !connection.select_value(<<~SQL, "SCHEMA").nil?
          select 1 from pg_catalog.pg_tables where schemaname = 'relay' and tablename = 'outbox'
        SQL
      end

      # The schema's version; nil up to version 20, which has no such function.
      def version(connection)
        return unless connection.select_value("select pg_catalog.to_regprocedure('relay.schema_version()')::text")

        connection.select_value("select relay.schema_version()", "SCHEMA")
      end

      private

      def path
        File.expand_path("db/outbox_relay.sql", defined?(Rails.root) ? Rails.root : Dir.pwd)
      end

      def script(needed)
        sql = File.exist?(path) ? File.read(path, encoding: "BOM|UTF-8") : ""
        versions = sql.scrub.scan(/^execute \$v(\d+)\$/).flatten.map(&:to_i)
        raise SchemaMismatch, "#{path} is missing or incomplete; run `#{COMMAND}`" unless versions.first == 1
        return sql if versions.last >= needed

        raise SchemaMismatch, "#{path} has version #{versions.last}, but schema.rb needs #{needed}; run `#{COMMAND}`"
      end
    end

    # The statement for migrations and schema.rb.
    module Statements
      # Creates the schema "relay" from db/outbox_relay.sql, unless the database has it. `relay migrate` upgrades it.
      def create_outbox_relay(version: nil)
        reversible { |direction| direction.up { connection.uncached { Schema.create(connection, version:) } } }
      end
    end

    # Writes `create_outbox_relay` into schema.rb.
    module Dumper
      def initialize(...)
        super
        # Rails 8.1 with `dump_schemas = :all` would write the relay's tables with `force: :cascade`.
        @dump_schemas -= ["relay"] if @dump_schemas && Schema.exists?(@connection)
      end

      private

      # Rails 7.1 and later would write `create_schema "relay"`, which fails on a database that has the schema.
      def schemas(stream)
        return super unless Schema.exists?(@connection)

        lines = StringIO.new.tap { |buffer| super(buffer) }.string.lines.grep_v(/create_schema "relay"/)
        stream.print(lines.join) if lines.any?(&:present?)
      end

      def extensions(stream)
        super
        return unless Schema.exists?(@connection)

        version = Schema.version(@connection)
        stream.puts "  # The schema \"relay\" is loaded from db/outbox_relay.sql"
        stream.puts "  create_outbox_relay#{" version: #{version}" if version}"
        stream.puts
      end
    end
  end
end

ActiveRecord::Migration.include(OutboxRelay::Schema::Statements)
begin
  require "active_record/connection_adapters/postgresql_adapter"
  dumper = ActiveRecord::ConnectionAdapters::PostgreSQL::SchemaDumper
  OutboxRelay::PrivateParts.check("activerecord", dumper, :extensions)
  OutboxRelay::PrivateParts.check("activerecord", dumper, :schemas) if ActiveRecord.version >= Gem::Version.new("7.1")
  dumper.prepend(OutboxRelay::Schema::Dumper)
rescue LoadError
  # Without the gem pg, the application has no PostgreSQL database to dump.
end
