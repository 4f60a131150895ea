# frozen_string_literal: true

require_relative "app/application"

require "minitest/autorun"
require "outbox_relay/test_helper"
require "sidekiq/api"

class OutboxTest < Minitest::Test
  include OutboxRelay::TestHelper

  def setup
    [ApplicationRecord, BillingRecord].each { |model| model.connection.execute("delete from relay.outbox") }
    Run.delete_all
    Sidekiq.redis(&:flushdb)
  end

  private

  # The rows of an outbox, as this thread's connection sees them.
  def rows(model = ApplicationRecord)
    model.connection.exec_query(<<~SQL).to_a
      select kind, key, sink, payload::text, headers::text, replace(message_id::text, '-', '') as message_id, max_attempts,
             extract(epoch from run_at)::float8 as run_at, extract(epoch from expires_at)::float8 as expires_at, priority
        from relay.outbox order by id
    SQL
  end

  def kinds(model = ApplicationRecord) = rows(model).pluck("kind")

  def written_jids = rows.map { |row| row["message_id"][0, 24] }

  # Not by Sidekiq's API, which also shows the jobs of the outbox.
  def pushed(queue) = Sidekiq.redis { |redis| redis.lrange("queue:#{queue}", 0, -1) }.map { |job| JSON.parse(job) }

  def in_redis(queue = "default") = pushed(queue).map { |job| job["wrapped"] || job["class"] }

  def rolled_back(model = ApplicationRecord)
    model.transaction do
      yield
      raise ActiveRecord::Rollback
    end
  end

  def setting(object, name, value)
    previous = object.public_send(name)
    object.public_send(:"#{name}=", value)
    yield
  ensure
    object.public_send(:"#{name}=", previous)
  end

  def with_sidekiqs_adapter
    ShipJob.queue_adapter = :sidekiq
    yield
  ensure
    ShipJob.queue_adapter = :outbox_relay
  end

  def inserts(&)
    count = 0
    counter = ->(*, statement) { count += 1 if statement[:name] == "OutboxRelay" }
    ActiveSupport::Notifications.subscribed(counter, "sql.active_record", &)
    count
  end
end
