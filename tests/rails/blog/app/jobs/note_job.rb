class NoteJob < ApplicationJob
  before_enqueue { throw :abort if arguments == ["stopped"] }

  def perform(text = nil)
    puts "step: #{text}"
    return unless text == "nested"

    NoteJob.perform_later # inline: no_transaction
    Post.transaction { NoteJob.perform_later } # inline: in_transaction
  end
end
