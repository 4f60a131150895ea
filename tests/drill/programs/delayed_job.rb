# Delayed Job, in the shop of tests/servers/delayed_job. __init__.py says what the commands do. Sidekiq loads it too.

require "socket"
require_relative(defined?(Sidekiq) ? "workers" : "delayed")

class Report < ActiveJob::Base
  def perform(name)
    TCPSocket.open("127.0.0.1", ENV.fetch("JOURNAL")) do |journal|
      journal.write("#{ENV.fetch("WORKER")} #{name}\n")
      journal.gets
    end
  end
end

case ARGV[1]
when "add"
  create unless ActiveRecord::Base.connection.table_exists?(:delayed_jobs)
  JSON.parse($stdin.read).each { |job| Report.set(wait_until: job["at"] && Time.at(job["at"])).perform_later(job["name"]) }
when "work" then Delayed::Worker.new(quiet: true).start
when "read" then puts Delayed::Job.all.map(&:payload_object).size
end
