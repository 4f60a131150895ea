# frozen_string_literal: true

require_relative "test_helper"

class DatabasesTest < OutboxTest
  def test_without_a_transaction_the_first_database_is_used
    ShipJob.perform_later

    assert_equal [["ShipJob"], []], both
  end

  def test_default_is_the_primary_database
    setting(OutboxRelay, :databases, nil) { OutboxRelay.publish("a", {}) }

    assert_equal [["a"], []], both
  end

  def test_message_that_would_escape_the_transaction_of_an_unlisted_database_is_refused
    setting(OutboxRelay, :databases, nil) do
      BillingRecord.transaction do
        assert_raises(OutboxRelay::UsageError) { OutboxRelay.publish("a", {}) }
        assert_raises(OutboxRelay::UsageError) { PlainWorker.perform_async }
        Order.transaction { OutboxRelay.publish("joined", {}) }
        OutboxRelay.using(ApplicationRecord) { OutboxRelay.publish("chosen", {}) }
      end
    end

    assert_equal [%w[joined chosen], []], both
  end

  def test_message_joins_the_database_that_is_in_a_transaction
    rolled_back(BillingRecord) { PlainWorker.perform_async }
    BillingRecord.transaction { ShipJob.perform_later && OutboxRelay.publish("invoice.paid", {}) }

    assert_equal [[], %w[ShipJob invoice.paid]], both
  end

  def test_of_two_transactions_the_first_listed_is_used_unless_one_is_chosen
    BillingRecord.transaction do
      Order.transaction do
        OutboxRelay.using(BillingRecord) { ShipJob.perform_later }
        PlainWorker.perform_async
      end
    end

    assert_equal [["PlainWorker"], ["ShipJob"]], both
  end

  def test_transaction_of_a_transactional_test_does_not_attract_messages
    Order.transaction(joinable: false) { BillingRecord.transaction { ShipJob.perform_later } }

    assert_equal [[], ["ShipJob"]], both
  end

  def test_job_can_be_enqueued_while_reading_from_a_replica
    ActiveRecord::Base.connected_to(role: :reading) do
      ShipJob.perform_later

      assert_raises(ActiveRecord::ReadOnlyError) { Order.create! }
    end

    assert_equal [["ShipJob"], []], both
  end

  def test_transaction_on_a_replica_has_nothing_to_escape
    ActiveRecord::Base.connected_to(role: :reading) { Order.transaction { PlainWorker.perform_async } }

    assert_equal [["PlainWorker"], []], both
  end

  def test_reading_role_does_not_hide_the_transaction_of_an_unlisted_database
    LegacyRecord.transaction do
      ActiveRecord::Base.connected_to(role: :reading) do
        assert_raises(OutboxRelay::UsageError) { PlainWorker.perform_async }
      end
    end
  end

  def test_thread_gives_its_connection_back
    kept = Thread.new { OutboxRelay.publish("a", {}) && ApplicationRecord.connection_pool.active_connection? }.value

    refute kept
    assert_equal ["a"], kinds
  end

  def test_database_without_the_schema_is_named_with_the_remedy
    error = assert_raises(OutboxRelay::SchemaMismatch) { OutboxRelay.using(LegacyRecord) { ShipJob.perform_later } }

    assert_match(/#{LegacyRecord.connection.current_database} lacks.*relay migrate/, error.message)
  end

  def test_name_from_database_yml_is_refused
    error = setting(OutboxRelay, :databases, [:primary]) do
      assert_raises(OutboxRelay::UsageError) { ShipJob.perform_later }
    end

    assert_match(/expected an Active Record class.*:primary/, error.message)
  end

  private

  def both = [kinds, kinds(BillingRecord)]
end
