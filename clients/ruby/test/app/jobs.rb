# frozen_string_literal: true

# Client middleware, as for tenants or tracing.
class Tenant
  def call(_job_class, job, *)
    return if job["args"].to_json.include?("stopped by middleware")

    job["tenant"] = "acme"
    yield
  end
end

# The server sets its client middleware, too: Sidekiq.configure_client does nothing there.
%i[configure_client configure_server].each do |side|
  Sidekiq.public_send(side) { |config| config.client_middleware { |chain| chain.add(Tenant) } }
end

class ShipJob < ActiveJob::Base
  queue_as :critical
  sidekiq_options retry: false, tags: ["shipping"]

  def perform(order = nil, carrier: nil, at: nil)
    Run.note("ShipJob", order: order.try(:email), carrier: carrier.inspect, at: at&.iso8601, queue: queue_name,
                        locale: I18n.locale, zone: Time.zone.name, jid: provider_job_id)
  end
end

class RetryOnJob < ActiveJob::Base
  retry_on IOError, wait: 0, attempts: 3

  def perform
    raise IOError if executions < 3

    Run.note("RetryOnJob", executions:)
  end
end

class DirectJob < ActiveJob::Base
  sidekiq_options outbox_relay: false
end

class ResetJob < ActiveJob::Base
  sidekiq_options outbox_priority: :urgent
end

class OrderMailer < ActionMailer::Base
  def receipt(order)
    Run.note("OrderMailer", order: order.email, coupon: params[:coupon])
    mail(from: "shop@example.com", to: order.email, body: "Thank you")
  end
end

class PlainWorker
  include Sidekiq::Job

  sidekiq_options outbox_relay: true, queue: "low", retry: 3, backtrace: 5

  def perform(*args) = Run.note("PlainWorker", args:, jid:)
end

class RedisWorker
  include Sidekiq::Job

  def perform(*); end
end

class ChargeWorker
  include Sidekiq::Job

  sidekiq_options outbox_relay: true, skip_duplicates: true

  def perform(amount)
    Run.note("ChargeWorker", amount:)
    sleep 0.2 # so that a duplicate in another thread overlaps with this run
    PlainWorker.perform_async("charged", amount)
  end
end

class ChargeJob < ActiveJob::Base
  sidekiq_options skip_duplicates: true
  retry_on IOError, wait: 0

  def perform(amount)
    raise IOError if executions == 1

    Run.note("ChargeJob", amount:)
  end
end

# Sends further jobs without using the database, and counts its runs in Redis.
class StepJob < ActiveJob::Base
  sidekiq_options retry: false
  retry_on IOError, wait: 0, jitter: 0

  def perform(step)
    raise IOError if step == "first" && executions == 1

    Sidekiq.redis { |redis| redis.incr(step) }
    StepJob.set(key: "ordered").perform_later("second") if step == "first"
  end
end
