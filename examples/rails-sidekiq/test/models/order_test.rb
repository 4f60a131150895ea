require "test_helper"
require "outbox_relay/test_helper"

class OrderTest < ActiveSupport::TestCase
  include OutboxRelay::TestHelper

  test "an order enqueues its receipt" do
    assert_outbox_job(ActionMailer::MailDeliveryJob) { Order.create!(email: "yes@example.com") }
  end

  test "a rolled-back order enqueues nothing" do
    assert_no_outbox_messages do
      Order.transaction do
        Order.create!(email: "no@example.com")
        raise ActiveRecord::Rollback
      end
    end
  end
end
