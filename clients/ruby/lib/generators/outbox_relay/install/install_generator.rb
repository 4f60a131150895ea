# frozen_string_literal: true

require "rails/generators"
require "rails/generators/active_record"

module OutboxRelay
  module Generators
    # `bin/rails generate outbox_relay:install`
    class InstallGenerator < Rails::Generators::Base
      include ActiveRecord::Generators::Migration

      ADAPTER = /^(\s*config\.active_job\.queue_adapter\s*=\s*)(\S+)/
      # Sidekiq's own adapter, and the one that a new Rails 8 application has in production.
      REPLACED = /\A\W(sidekiq|solid_queue)\W?\z/
      # The command in the bin/dev of a new Rails 8 application.
      SERVER_ONLY = 'exec "./bin/rails", "server", *ARGV'

      desc "Creates a migration, an initializer, relay.toml, bin/relay and bin/dev, and sets the queue adapter."
      source_root File.expand_path("templates", __dir__)
      class_option :database, type: :string, aliases: "--db", desc: "The database in database.yml that gets an outbox"

      def create_migration_file
        name = ["create_outbox_relay", options[:database]].compact.join("_in_")
        migration_template "migration.rb.tt", File.join(db_migrate_path, "#{name}.rb")
      end

      # A second run, for another database, keeps the files as the application has edited them.
      def create_configuration
        template "initializer.rb.tt", "config/initializers/outbox_relay.rb", skip: true
        template "relay.toml.tt", "relay.toml", skip: true
        script "relay", skip: true
      end

      def set_queue_adapter
        return unless behavior == :invoke && defined?(ActiveJob) && defined?(::Sidekiq)

        environments = Dir.glob("config/environments/*.rb", base: destination_root) - ["config/environments/test.rb"]
        ["config/application.rb", *environments].each { |path| replace_adapter(path) }
        environment "config.active_job.queue_adapter = :outbox_relay\n" unless adapter_in("config/application.rb")
        keep_test_adapter
      end

      def set_up_development
        return unless behavior == :invoke && defined?(::Sidekiq)

        unless read("config/environments/development.rb").include?("development_relay")
          environment <<~RUBY, env: "development"
            # Sidekiq takes jobs from the outbox by itself while no relay runs.
            OutboxRelay.development_relay = true
          RUBY
        end
        add_sidekiq_to_procfile
        add_bin_dev
      end

      def show_next_steps
        return unless behavior == :invoke

        say_status :skip, "queue adapter: add the gem sidekiq and run this again", :yellow unless defined?(::Sidekiq)
        say "\nNext:\n  bin/relay migrate --sql > db/outbox_relay.sql\n  bin/rails db:migrate"
      end

      private

      def replace_adapter(path)
        adapter = adapter_in(path)
        return if [nil, ":outbox_relay"].include?(adapter)
        return say_status :keep, "#{path} sets another queue adapter: no outbox there", :red if adapter !~ REPLACED

        gsub_file(path, ADAPTER) { |line| line.sub(adapter, ":outbox_relay") }
        return unless adapter.include?("solid_queue")

        say_status :replace, "#{path} used Solid Queue. That environment now needs Redis, Sidekiq and a relay. Keep " \
                             "Solid Queue's processes for its remaining jobs and for config/recurring.yml", :red
      end

      def add_sidekiq_to_procfile
        lines = read("Procfile.dev").presence || "web: bin/rails server\n"
        return if lines.match?(/^[^#\n]*sidekiq/)

        create_file "Procfile.dev", "#{lines.chomp}\nsidekiq: bundle exec sidekiq\n", force: true
      end

      def add_bin_dev
        commands = read("bin/dev").lines.map(&:strip).grep_v(/\A(#|\z)/)
        return script "dev", force: true if (commands - [SERVER_ONLY]).empty?

        say_status :keep, "bin/dev: make it start Sidekiq, too", :yellow if commands.grep(/Procfile\.dev|sidekiq/).none?
      end

      def script(name, **options)
        template "#{name}.tt", "bin/#{name}", **options
        chmod "bin/#{name}", 0o755, verbose: false if behavior == :invoke
      end

      # Rails' own assertions, such as assert_enqueued_emails, need the test adapter.
      def keep_test_adapter
        path = "config/environments/test.rb"
        return if !File.exist?(File.join(destination_root, path)) || adapter_in(path)

        environment "config.active_job.queue_adapter = :test\n", env: "test"
      end

      def adapter_in(path) = read(path)[ADAPTER, 2]

      def read(path) = File.join(destination_root, path).then { |file| File.exist?(file) ? File.read(file) : "" }
    end
  end
end
