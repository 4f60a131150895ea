require "sidekiq"

# Runs the jobs of the kind send_receipt. It appends the order to the Redis list "receipts", so that you can count the jobs that ran.
class SendReceipt
  include Sidekiq::Job

  def perform(payload)
    Sidekiq.redis { |redis| redis.call("RPUSH", "receipts", payload.fetch("order")) }
  end
end
