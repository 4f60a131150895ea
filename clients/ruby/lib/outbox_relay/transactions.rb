# frozen_string_literal: true

module OutboxRelay
  # The state of this thread's transaction in a pool of the application. Nothing here waits for a connection.
  module Transactions
    # What Active Record takes for a record of the transaction. Before Rails 7.2, only records learn of its end.
    class Listener
      def initialize(block) = @block = block
      def committed!(**) = @block.call(true)
      def rolledback!(**) = @block.call(false)
      def before_committed!(**) = nil
      def trigger_transactional_callbacks? = false
    end

    class << self
      def check_private_parts
        adapters = ActiveRecord::ConnectionAdapters
        PrivateParts.check("activerecord", adapters::AbstractAdapter, :current_transaction)
        PrivateParts.check("activerecord", adapters::RealTransaction, :add_record, :joinable?, :open?)
      end

      # Yields true when the work of `transaction` is committed, or false when it is rolled back.
      def at_end(transaction, &block) = transaction.add_record(Listener.new(block))

      # Active Record's innermost open transaction, or nil.
      def current(pool) = connection(pool)&.current_transaction&.then { |transaction| transaction if transaction.open? }

      # Whether the application has opened it, and it can still commit. The transactions of tests and of SkipDuplicates
      # are open, but not joinable.
      def joinable?(pool) = current(pool)&.joinable? && !status?(pool, :PQTRANS_INERROR)

      # The pools of all databases in which the application has opened a transaction, even those without an outbox.
      def open_pools
        pools = ActiveRecord::Base.connection_handler.connection_pool_list(ActiveRecord::Base.current_role)
        pools.select { |pool| joinable?(pool) }
      end

      # Whether there is a transaction of any kind that an insert can join, also one from a plain BEGIN.
      def writable?(pool)
        return false if status?(pool, :PQTRANS_INERROR)
        return false unless current(pool) || status?(pool, :PQTRANS_INTRANS)

        # A refused insert would abort the transaction. One that has written need not be asked.
        current(pool).try(:written) || !read_only?(connection(pool))
      end

      private

      def read_only?(connection) = connection.execute("show transaction_read_only", "SCHEMA").getvalue(0, 0) == "on"

      # In a transactional test, all threads share the pinned connection.
      def connection(pool)
        pool.active_connection? ||
          (PrivateParts.read("activerecord", pool, :@pinned_connection) if pool.respond_to?(:pin_connection!))
      end

      # Not by `raw_connection`, which connects, and turns lazy transactions off.
      def status?(pool, name)
        adapter = connection(pool)
        return false unless adapter.is_a?(ActiveRecord::ConnectionAdapters::AbstractAdapter)

        raw = PrivateParts.read("activerecord", adapter, :@raw_connection, :@connection)
        defined?(PG::Connection) && raw.is_a?(PG::Connection) && !raw.finished? &&
          raw.transaction_status == PG.const_get(name)
      end
    end
  end
end
