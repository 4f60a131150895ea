# frozen_string_literal: true

# Lets `db:reset` work in development while Sidekiq or a relay is connected.

require_relative "command"

module OutboxRelay
  # Ends the sessions of a database that is dropped, as Rails itself does after 8.1.
  module ForcedDrop
    def drop_database(name) = execute("drop database if exists #{quote_table_name(name)} with (force)")
  end
end

task "db:load_config" => :environment do
  ActiveRecord::Base.name # loads Active Record, and so its PostgreSQL adapter
  ActiveRecord::ConnectionAdapters::PostgreSQLAdapter.prepend(OutboxRelay::ForcedDrop) if OutboxRelay.development_relay
end

# The new database has no sinks and routes. A relay serves none until they are applied.
task "db:reset" do
  binstub = Rails.root.join("bin/relay")
  system(binstub.to_s, "apply") if OutboxRelay.development_relay && binstub.exist? && OutboxRelay::Command.program
end
