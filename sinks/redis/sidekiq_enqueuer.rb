# Enqueues a row's job through its class, whose options then apply.
class OutboxEnqueuer
  include Sidekiq::Job

  def perform(class_name, args)
    job_class = Object.const_get(class_name)
    if job_class.respond_to?(:perform_later)
      job_class.perform_later(*args)
    else
      job_class.perform_async(*args)
    end
  end
end
