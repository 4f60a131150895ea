# frozen_string_literal: true

# The task of the send report, and what lets `db:reset` work in development while Sidekiq or a relay is connected.

require_relative "command"

module OutboxRelay
  # Ends the sessions of a database that is dropped, as Rails itself does after 8.1.
  module ForcedDrop
    def drop_database(name) = execute("drop database if exists #{quote_table_name(name)} with (force)")
  end
end

task "db:load_config" => :environment do
  next unless OutboxRelay.enabled && OutboxRelay.development_relay

  ActiveRecord::Base.name # loads Active Record, and so its PostgreSQL adapter
  "ActiveRecord::ConnectionAdapters::PostgreSQLAdapter".safe_constantize&.prepend(OutboxRelay::ForcedDrop)
end

# The new database has no sinks and routes. A relay serves none until they are applied.
task "db:reset" do
  next unless OutboxRelay.enabled && OutboxRelay.development_relay

  binstub = Rails.root.join("bin/relay")
  system(binstub.to_s, "apply") if binstub.exist? && OutboxRelay::Command.program
end

desc "Summarize the send report in the file that OUTBOX_RELAY_REPORT names"
task "outbox_relay:report" do
  path = ENV["OUTBOX_RELAY_REPORT"].to_s
  abort "OUTBOX_RELAY_REPORT: expected a file with a send report, got #{path.inspect}" unless File.size?(path)

  require_relative "report/summary"
  summary = OutboxRelay::Report::Summary
  summary.read(path).show(summary.outcomes(ENV.fetch("OUTBOX_RELAY_REPORT_FAIL", nil)))
end
