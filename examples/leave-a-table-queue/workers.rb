require "sidekiq"

# Appends its argument to the Redis list "receipts", so that you can count the jobs that ran.
class SendReceipt
  include Sidekiq::Job

  def perform(order)
    Sidekiq.redis { |redis| redis.call("RPUSH", "receipts", order) }
  end
end
