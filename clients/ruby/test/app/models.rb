# frozen_string_literal: true

class ApplicationRecord < ActiveRecord::Base
  self.abstract_class = true
  connects_to database: { writing: :primary, reading: :replica }
end

class BillingRecord < ActiveRecord::Base
  self.abstract_class = true
  connects_to database: { writing: :billing }
end

class LegacyRecord < ActiveRecord::Base
  self.abstract_class = true
  connects_to shards: { default: { writing: :legacy, archive: :legacy }, two: { writing: :legacy } }
end

class Order < ApplicationRecord; end

# What a job saw when it ran.
class Run < ApplicationRecord
  def self.note(name, **facts) = create!(name:, facts:)
end

ApplicationRecord.connection.create_table(:orders, if_not_exists: true) { |table| table.string :email }
ApplicationRecord.connection.create_table(:runs, if_not_exists: true) do |table|
  table.string :name
  table.json :facts
end
