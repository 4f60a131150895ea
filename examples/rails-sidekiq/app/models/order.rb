class Order < ApplicationRecord
  # Not after_commit: the job belongs inside the transaction.
  after_create { OrderMailer.receipt(self).deliver_later }
end
