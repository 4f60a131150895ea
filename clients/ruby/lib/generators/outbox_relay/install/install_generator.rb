# frozen_string_literal: true

require "rails/generators"
require "rails/generators/active_record"

require_relative "edits"

module OutboxRelay
  module Generators
    # `bin/rails generate outbox_relay:install`
    class InstallGenerator < Rails::Generators::Base
      include ActiveRecord::Generators::Migration
      include Edits

      # Sidekiq's own adapter, and the one that a new Rails 8 application has in production.
      REPLACED = /\A[:"'](sidekiq|solid_queue)["']?\z/
      # The command in the bin/dev of a new Rails 8 application.
      SERVER_ONLY = 'exec "./bin/rails", "server", *ARGV'
      # An assignment of any adapter but ours and Rails' test adapter, also in a job class.
      OTHER_ADAPTER = /\.queue_adapter\s*(\|\|)?=(?![=~]|.*outbox_relay|\s*:test\b)/
      # The files that do not decide about production.
      LOCAL = %r{\A(test/|spec/|config/environments/test\.rb)}

      def self.exit_on_failure? = true

      desc "Creates a migration, an initializer, relay.toml, bin/relay and bin/dev, and sets the queue adapter."
      source_root File.expand_path("templates", __dir__)
      class_option :database, type: :string, aliases: "--db", desc: "The database in database.yml that gets an outbox"

      def create_migration_file
        name = ["create_outbox_relay", options[:database]].compact.join("_in_")
        migration_template "migration.rb.tt", File.join(db_migrate_path, "#{name}.rb")
      end

      # A second run, for another database, keeps the files as the application has edited them.
      def create_configuration
        return if behavior == :revoke && !uninstalling?

        template "initializer.rb.tt", "config/initializers/outbox_relay.rb", skip: true
        template "relay.toml.tt", "relay.toml", skip: true
        script "relay", skip: true
      end

      def set_queue_adapter
        return unless behavior == :invoke && defined?(ActiveJob) && defined?(::Sidekiq)

        configuration_files.grep_v(LOCAL).each { |path| replace_adapter(path) }
        # Tests that have had Sidekiq's adapter may rely on Sidekiq's test modes.
        return if adapters_in("config/application.rb").any?

        add_adapter(:outbox_relay)
        keep_test_adapter
      end

      def set_up_development
        return unless behavior == :invoke && defined?(::Sidekiq)

        unless read("config/environments/development.rb").include?("development_relay")
          environment "#{DEVELOPMENT}\nOutboxRelay.development_relay = true", env: "development"
        end
        add_sidekiq_to_procfile
        add_bin_dev
      end

      def show_next_steps
        return unless behavior == :invoke

        say_status :skip, "queue adapter: add the gem sidekiq and run this again", :yellow unless defined?(::Sidekiq)
        say "\nNext:\n  bin/relay migrate --sql > db/outbox_relay.sql\n  bin/rails db:migrate"
      end

      def check_adapters
        return unless behavior == :invoke && defined?(::Sidekiq) && !options[:pretend]

        others = places(OTHER_ADAPTER).grep_v(LOCAL)
        others.each { |place| say_status :keep, "#{place} sets another queue adapter: no outbox there", :red }
        # Development and single job classes often have another adapter on purpose.
        general = others.grep_v(%r{\Aconfig/environments/development\.rb|\Aapp/(?!.*/application_job\.rb)})
        return if general.empty?

        raise Thor::Error, "The installation is incomplete: set the adapter :outbox_relay in #{general.join(", ")}"
      end

      # bin/dev and Procfile.dev stay: they start Sidekiq, and do not need the gem.
      def remove_lines
        return unless uninstalling?

        configuration_files.each { |path| undo_edits(path) }
        Dir.glob("db/*schema.rb", base: destination_root).each { |path| rewrite(path, read(path).gsub(DUMPED, "")) }
        create_file "db/outbox_relay.sql" # `destroy` reverses this action
      end

      def show_remains
        return unless uninstalling?

        places(%r{OutboxRelay|outbox_relay|bin/relay}).each { say_status :keep, "#{_1} still uses the gem", :yellow }
        say "\nThe schema \"relay\" stays in the database. Before you drop it, move its scheduled jobs to Redis:"
        say "  relay messages hand-over --sink #{OutboxRelay.job_sink || "NAME"}"
      end

      private

      # With --database, the other databases may keep their outboxes.
      def uninstalling?
        behavior == :revoke && (!options[:database] || places(/class CreateOutboxRelay/).empty?)
      end

      def add_adapter(name, **options) = environment("config.active_job.queue_adapter = :#{name}#{ADDED}", options)

      def replace_adapter(path)
        solid_queue = adapters_in(path).grep(REPLACED).any?(/solid_queue/)
        replace_adapters(path, REPLACED)
        return unless solid_queue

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
        add_adapter(:test, env: "test") if read(path).present? && adapters_in(path).empty?
      end
    end
  end
end
