# frozen_string_literal: true

require "erb"

module OutboxRelay
  # What `bin/relay` runs: the command `relay`, with the database and the Redis of the Rails application.
  module Command
    LIBPQ_NAMES = { username: :user, database: :dbname }.freeze

    class << self
      def exec(arguments, **options)
        abort "bin/relay: the command `relay` is not on the PATH; install outbox-relay[redis] with pip" unless program
        Kernel.exec(environment, program, *arguments, **options)
      end

      # The path of `relay`. The application's own bin/ may be on the PATH, too.
      def program
        ENV.fetch("PATH", "").split(File::PATH_SEPARATOR).map { |folder| File.join(folder, "relay") }.find do |path|
          File.file?(path) && File.executable?(path) && !File.identical?(path, Rails.root.join("bin/relay"))
        end
      end

      # The variables for `relay`. They are no arguments, because other users could read the passwords there.
      def environment
        file = Rails.root.join("relay.toml")
        { "RELAY_DATABASE_URL" => ENV["RELAY_DATABASE_URL"].presence || database_url,
          "RELAY_CONFIG" => ENV["RELAY_CONFIG"].presence || (file.to_s if file.exist?),
          "REDIS_URL" => (redis_url if defined?(::Sidekiq)) }.compact
      end

      private

      def database_url
        settings = database.configuration_hash.compact.transform_keys { |name| LIBPQ_NAMES.fetch(name, name) }
        settings.slice(*PG::Connection.conndefaults_hash.keys)
                .map { |name, value| "#{name}='#{value.to_s.gsub(/['\\]/) { |character| "\\#{character}" }}'" }
                .join(" ")
      end

      def database
        name = ENV["OUTBOX_DATABASE"].presence or return Databases.all.first.connection_db_config

        ActiveRecord::Base.configurations.configs_for(env_name: Rails.env, name:) or
          abort "bin/relay: OUTBOX_DATABASE: database.yml has no database #{name.inspect} for #{Rails.env}"
      end

      # Sidekiq's own settings decide, because REDIS_URL may be the cache's. With Sentinel, REDIS_URL stays as it is.
      def redis_url
        server = ::Sidekiq.redis { |redis| ::Sidekiq::VERSION.to_i < 7 ? redis._client.options : settings_of(redis) }
        return if server[:sentinels]

        login = "#{server.values_at(:username, :password).map { ERB::Util.url_encode(_1) }.join(":")}@"
        address(server, server[:password] && login)
      end

      def address(server, login)
        return "unix://#{login}#{server[:path]}?db=#{server[:db]}" if server[:path]

        host = server[:host].include?(":") ? "[#{server[:host].delete("[]")}]" : server[:host]
        "redis#{"s" if server[:ssl] || server[:scheme] == "rediss"}://#{login}#{host}:#{server[:port]}/#{server[:db]}"
      end

      def settings_of(redis)
        config = redis.config
        return { sentinels: true } if config.sentinel?

        %i[host port path db username password ssl].index_with { |name| config.public_send(name) }
      end
    end
  end
end
