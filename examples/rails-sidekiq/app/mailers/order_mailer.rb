class OrderMailer < ApplicationMailer
  self.delivery_method = :file if Rails.env.development?

  def receipt(order)
    mail(to: order.email, subject: "Order #{order.id}", body: "Thank you.")
  end
end
