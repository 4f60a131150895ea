# frozen_string_literal: true

module OutboxRelay
  # Chooses the connection that a message is written on.
  module Databases
    # Not a list of PostgreSQL's adapters, because gems wrap that under many names.
    OTHER_ADAPTERS = /sqlite|mysql|trilogy|sqlserver|oracle/

    class << self
      # The Active Record classes whose databases have an outbox. Names are resolved on each call, for code reloading.
      def all
        names = Array(OutboxRelay.databases)
        return names.map { |name| resolve(name) } if names.any?

        # ApplicationRecord follows its own `connected_to`, which ActiveRecord::Base does not.
        ["ApplicationRecord".safe_constantize || ActiveRecord::Base]
      end

      # The Active Record class for a class or its name.
      def resolve(model)
        found = model.to_s.safe_constantize
        return found if found.is_a?(Class) && found <= ActiveRecord::Base

        raise UsageError, "database: expected an Active Record class such as ApplicationRecord, got #{model.inspect}"
      end

      def using(model)
        previous = Thread.current[:outbox_relay_database]
        Thread.current[:outbox_relay_database] = resolve(model)
        yield
      ensure
        Thread.current[:outbox_relay_database] = previous
      end

      # The class that `using` has chosen, else all.
      def current
        chosen = Thread.current[:outbox_relay_database]
        chosen ? [chosen] : all
      end

      # Yields a connection that may write to the database of `model`.
      def connection_to(model, &block)
        using(model) { with_connection(&block) }
      end

      # Yields a connection that may write: that of the open transaction, else one to the first database.
      def with_connection(&block) = with_pool { |pool| pool.with_connection(&block) }

      # Yields the pool of that connection.
      def with_pool
        with_pools do |pools|
          pool = pools.find { Transactions.joinable?(_1) } || pools.find { Transactions.current(_1) } || pools.first
          require_postgresql([pool.db_config])
          yield pool
        end
      end

      # Yields the writing pool of each current database. Code that reads from a replica can enqueue to Redis, so it
      # must be able to enqueue to the outbox.
      def with_pools
        pools = current.map { |model| pool_of(model) unless model.current_preventing_writes }
        return yield pools if pools.all? && pools.none? { |pool| pool.db_config.replica? }

        as_writer { yield writing_pools }
      end

      # The pool of any database, listed or not, with a transaction that a rollback could undo. Otherwise nil.
      def open_pool = with_writes { Transactions.open_pools.find { |pool| !pool.db_config.replica? } }

      # Whether the application has opened a transaction that a message would be written in.
      def in_transaction? = with_pools { |pools| pools.any? { |pool| Transactions.joinable?(pool) } }

      # Raises if a message would be committed at once, although the application has a transaction on another database.
      # Writing it after that commit instead would lose it in a crash.
      def refuse_other_transaction
        return if Thread.current[:outbox_relay_database]

        other = open_pool
        return if other.nil? || in_transaction?

        raise UsageError, "this message would survive a rollback of the database #{other.db_config.name.inspect}: " \
                          "send it after the commit, or give that database an outbox and list it in " \
                          "OutboxRelay.databases; `OutboxRelay.using(ApplicationRecord) { … }` writes it now"
      end

      # Whether jobs can be waiting in an outbox. An application may have the gem without using it.
      def outbox?
        return false unless OutboxRelay.enabled

        @outbox ||= with_connection { |connection| connection.uncached { Schema.exists?(connection) } }
      rescue UsageError
        false
      rescue ActiveRecord::ActiveRecordError
        OutboxRelay.job_sink || OutboxRelay.all_sidekiq_jobs ? raise : false
      end

      # Raises if all of these entries of database.yml are for other systems.
      def require_postgresql(configs)
        return if configs.empty? || !configs.map(&:adapter).all?(OTHER_ADAPTERS)

        raise UsageError, "the outbox needs PostgreSQL, but the database's adapter is #{configs.first.adapter}; " \
                          "set `OutboxRelay.enabled = false` to send jobs directly to Redis"
      end

      private

      def writing_role = (ActiveRecord.respond_to?(:writing_role) ? ActiveRecord : ActiveRecord::Base).writing_role

      def as_writer(&) = ActiveRecord::Base.connected_to(role: writing_role, prevent_writes: false, &)

      # A transaction of a role that only reads has nothing to roll back.
      def with_writes(&) = ActiveRecord::Base.current_preventing_writes ? as_writer(&) : yield

      def writing_pools = current.map { |model| pool_of(model) || model.connection_pool }

      # `connected_to(shard:)` also applies to the classes that have no such shard.
      def pool_of(model)
        name = model.connection_specification_name
        [model.current_shard, model.default_shard].filter_map do |shard|
          model.connection_handler.retrieve_connection_pool(name, role: model.current_role, shard:)
        end.first
      end
    end
  end
end
