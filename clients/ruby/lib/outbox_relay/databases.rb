# frozen_string_literal: true

module OutboxRelay
  # Chooses the connection that a message is written on.
  module Databases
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
      def with_connection(&)
        writing do |models|
          # The transactions of tests and of SkipDuplicates are open but not joinable: the application's own come first.
          model = models.find { |one| transaction(one)&.joinable? } || models.find { |one| transaction(one)&.open? }
          (model || models.first).connection_pool.with_connection(&)
        end
      end

      # Whether the application has opened a transaction that a message would be written in.
      def in_transaction?
        writing { |models| models.any? { |model| transaction(model)&.joinable? } }
      end

      private

      def transaction(model)
        pool = model.connection_pool
        pool.with_connection(&:current_transaction) if pool.active_connection?
      end

      # Code that reads from a replica can enqueue to Redis, so it must be able to enqueue to the outbox.
      def writing
        models = current
        return yield models if models.none?(&:current_preventing_writes)

        role = (ActiveRecord.respond_to?(:writing_role) ? ActiveRecord : ActiveRecord::Base).writing_role
        ActiveRecord::Base.connected_to(role:, prevent_writes: false) { yield models }
      end
    end
  end
end
