# Delayed Job, in the shop of tests/servers/delayed_job. __init__.py says what the commands do. Sidekiq loads it too.

require "socket"
require_relative(defined?(Sidekiq) ? "workers" : "delayed")
require_relative "results" if defined?(Sidekiq)

class Report < ActiveJob::Base
  def perform(name)
    TCPSocket.open("127.0.0.1", ENV.fetch("JOURNAL")) do |journal|
      journal.write("#{ENV.fetch("WORKER")} #{name}\n")
      journal.gets
    end
  end
end

# It raises in Sidekiq, for as long as Redis has the key "broken".
class Fragile < Report
  def perform(name)
    raise KeyError if defined?(Sidekiq) && Sidekiq.redis { |redis| redis.call("GET", "broken") }
    super
  end
end

# As with the plug-in delayed_cron_job, a row that has a `cron` is the schedule: after its run it gets its next time.
module Recurring
  def destroy
    cron ? update!(run_at: Time.now + 1, locked_at: nil, locked_by: nil) : super
  end
end
Delayed::Backend::ActiveRecord::Job.prepend(Recurring) unless defined?(Sidekiq)

case ARGV[1]
when "add"
  unless ActiveRecord::Base.connection.table_exists?(:delayed_jobs)
    create
    ActiveRecord::Base.connection.add_column(:delayed_jobs, :cron, :string)
  end
  JSON.parse($stdin.read).each { |job| Report.set(wait_until: job["at"] && Time.at(job["at"])).perform_later(job["name"]) }
when "schedule"
  # Workers do the rest, and Delayed Job keeps no finished jobs.
  Delayed::Job.transaction do
    next if Delayed::Job.where.not(cron: nil).exists?
    Delayed::Job.find(Report.perform_later("tick").provider_job_id).update!(cron: "* * * * * *")
  end
  sleep
when "work" then Delayed::Worker.new(quiet: true).start
when "read" then puts Delayed::Job.all.map(&:payload_object).size
end
