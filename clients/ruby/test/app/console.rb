# frozen_string_literal: true

# Runs each line of Ruby from the Redis list "code", and pushes its result or its error's class to the list "results".
require_relative "application"

loop do
  _, code = Sidekiq.redis { |redis| redis.call("brpop", "code", "0.5") }
  next unless code

  result = begin
    eval(code) # rubocop:disable Security/Eval
  rescue StandardError => e
    e.class.name
  end
  Sidekiq.redis { |redis| redis.lpush("results", result.to_json) }
end
