# The jobs of a cut-over, in workers that record their results. The test copies the gem's results.rb beside this file.

require_relative "workers"
require_relative "results"

ActiveJob::Base.queue_adapter = :sidekiq

class Send
  include Sidekiq::Job

  def perform(number)
    Process.kill("KILL", Process.pid) && sleep if ENV["BEHAVIOUR"] == "crashing"
    raise KeyError, "card 4111" if ENV["BEHAVIOUR"] == "failing"

    Sidekiq.redis { |redis| redis.call("RPUSH", "ran", number) }
  end
end

class Discarded < FailingActive
  discard_on ArgumentError
end

class RetriedLater < FailingActive
  retry_on ArgumentError, wait: 3600
end

class RetriedOnce < ActiveJob::Base
  retry_on KeyError, wait: 0

  def perform(*)
    raise KeyError if executions == 1
  end
end

class Long
  include Sidekiq::Job

  def perform(number)
    Sidekiq.redis { |redis| redis.call("RPUSH", "began", number) }
    sleep 0.1 until Sidekiq.redis { |redis| redis.call("LPOP", "go") }
  end
end
