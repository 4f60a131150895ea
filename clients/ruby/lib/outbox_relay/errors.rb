# frozen_string_literal: true

module OutboxRelay
  # The base class of the gem's errors.
  class Error < StandardError; end

  # A field of a message is not valid. Raised before any SQL runs, so the transaction stays usable.
  class InvalidMessage < Error; end

  # The database lacks the schema "relay" or has too old a version of it, or db/outbox_relay.sql does.
  class SchemaMismatch < Error; end

  # Sidekiq's API was asked to change a job that a relay is sending, or may have sent.
  class TooLate < Error; end

  # The installed version of another gem lacks a private part that this gem uses.
  class UnsupportedLibrary < Error; end

  # An option is wrong, or cannot work with the outbox.
  class UsageError < Error; end
end
