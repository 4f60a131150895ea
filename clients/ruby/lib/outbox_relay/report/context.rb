# frozen_string_literal: true

module OutboxRelay
  module Report
    # Where this thread is: in a transaction of the application, in the callbacks after a commit, or in neither.
    module Context
      # `inherited` are the open transactions of an inline job's sender, which a real worker would not have.
      OUTSIDE = { inherited: [], after_commit: false }.freeze

      class << self
        # The transaction that the outbox would write a job in, or nil.
        def transaction = (open_transactions - state[:inherited]).first

        def after_commit? = state[:after_commit]

        def after_commit(&) = with(after_commit: true, &)

        def as_worker(&) = with(inherited: open_transactions, after_commit: false, &)

        # An inline job's `transaction` block joins that of its sender. In a worker, the block would begin one.
        def joining(transaction, &) = with(inherited: state[:inherited] - [transaction], &)

        private

        def open_transactions
          Databases.with_pools do |pools|
            once = Thread.current[:outbox_relay_once]&.last&.pool
            pools.filter_map { |pool| Transactions.current(pool) if Transactions.joinable?(pool) || pool == once }
          end
        rescue ActiveRecord::ConnectionNotEstablished
          []
        end

        def state = Thread.current[:outbox_relay_report] || OUTSIDE

        def with(changes)
          previous = state
          Thread.current[:outbox_relay_report] = previous.merge(changes)
          yield
        ensure
          Thread.current[:outbox_relay_report] = previous
        end
      end
    end
  end
end
