# frozen_string_literal: true

# Pushes a job for each Hash of attributes in the JSON array ARGV[0], and prints which of them were taken.
require_relative "application"

taken = JSON.parse(ARGV[0]).map do |attributes|
  !Sidekiq::Client.push("class" => PlainWorker, "args" => [], **attributes).nil?
rescue OutboxRelay::InvalidMessage, ArgumentError, NoMethodError, TypeError
  false
end
puts taken.to_json
