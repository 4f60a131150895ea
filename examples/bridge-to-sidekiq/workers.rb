require "sidekiq"

# Appends the order to the Redis list "receipts", so that you can see which jobs ran.
class SendReceipt
  include Sidekiq::Job

  def perform(order_id)
    Sidekiq.redis { |redis| redis.call("RPUSH", "receipts", order_id) }
  end
end
