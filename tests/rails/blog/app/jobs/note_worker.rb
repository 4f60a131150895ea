class NoteWorker
  include Sidekiq::Job

  def perform(*); end
end
