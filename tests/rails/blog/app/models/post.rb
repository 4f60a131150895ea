# The comment after each send has the outcomes that the report must give it.
class Post < ApplicationRecord
  after_create { NoteJob.perform_later("classified") } # report: in_transaction
  after_create_commit { NoteJob.perform_later("committed") } # report: after_commit
  after_create_commit { NoteWorker.perform_async("classified") } # report: after_commit

  def self.send_everywhere
    NoteJob.perform_later("stopped")
    NoteJob.perform_now
    NoteJob.perform_later # report: no_transaction
    NoteWorker.perform_bulk([[1], [2]]) # report: no_transaction no_transaction
    transaction do
      create!
      NoteJob.perform_later("nested") # report: in_transaction
      NoteWorker.perform_in(600) # report: in_transaction
      ActiveJob.respond_to?(:perform_all_later) ? ActiveJob.perform_all_later(NoteJob.new) : NoteJob.perform_later # report: in_transaction
      transaction(requires_new: true) do
        NoteJob.perform_later # report: rolled_back
        raise ActiveRecord::Rollback
      end
      puts "step: before the commit"
    end
    transaction do
      transaction(requires_new: true) { NoteWorker.perform_async } # report: rolled_back
      raise ActiveRecord::Rollback
    end
  end
end
