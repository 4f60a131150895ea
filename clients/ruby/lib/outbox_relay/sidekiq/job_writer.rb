# frozen_string_literal: true

module OutboxRelay
  # Writes jobs in the application's transaction. Without one, it commits them on a connection of the gem's own, and
  # pushes them to Redis if the database fails.
  module JobWriter
    # The jobs of one call of Sidekiq's client. `to_redis` pushes them as Sidekiq would. `needs_outbox` says that this
    # would break the promise of one of their options.
    Push = Struct.new(:messages, :needs_outbox, :to_redis)

    class << self
      # Returns the messages that were dropped as duplicates.
      def write(pushes)
        messages = pushes.flat_map(&:messages)
        return [] if messages.empty?

        Databases.refuse_other_transaction
        Databases.with_pool do |pool|
          next write_alone(pool, messages, pushes) if may_bypass?(pushes) && !Transactions.writable?(pool)

          duplicates(messages) { |batch| Outbox.write(batch) }
        end
      end

      private

      # A worker has nobody to tell: an error would lose the next step, or repeat the work that is done.
      def may_bypass?(pushes) = OutboxRelay.redis_fallback && (::Sidekiq.server? || pushes.none?(&:needs_outbox))

      def write_alone(pool, messages, pushes)
        OwnPool.beside(pool).transaction do |connection|
          duplicates(messages) { |batch| OwnPool.limited { Outbox.write_on(connection, batch) } }
        end
      rescue Error, ActiveRecord::ActiveRecordError, PG::Error, Timeout::Error, IOError, SystemCallError => e
        raise if e.is_a?(SchemaMismatch) && !::Sidekiq.server?

        warn_of(e)
        pushes.each { |push| push.to_redis.call }
        []
      end

      # A writer may not read what it has inserted, so only a row count tells which job was a duplicate.
      def duplicates(messages)
        size = messages.any? { |message| message[:dedupe_key] } ? 1 : Outbox::BATCH_SIZE
        messages.each_slice(size).select { |batch| yield(batch).zero? && batch.first[:dedupe_key] }.flatten
      end

      # Only the class, because PostgreSQL's text may quote the job.
      def warn_of(error)
        return if error.is_a?(OwnPool::Paused)

        cause = error.cause.is_a?(PG::Error) ? error.cause : error
        (ActiveRecord::Base.logger || ::Sidekiq.logger)
          .warn("outbox_relay: cannot write to the outbox (#{cause.class}), so jobs go directly to Redis")
      end
    end
  end
end
