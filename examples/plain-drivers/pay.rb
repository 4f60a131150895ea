require "active_record"

ActiveRecord::Base.establish_connection(ENV.fetch("DATABASE_URL"))

class Order < ActiveRecord::Base
end

Order.transaction do
  order = Order.find(42)
  order.update!(status: "paid")
  write = lambda do |sql, *values|
    Order.connection.execute(Order.sanitize_sql([sql, *values]))
  end
  write.("select relay.publish('order.paid', ?, key => ?)", { id: order.id }.to_json, order.id.to_s)
  write.("select relay.enqueue('SendReceipt', ?, run_at => now() + interval '5 minutes', dedupe_key => ?)",
         [order.id].to_json, "receipt-#{order.id}")
end
