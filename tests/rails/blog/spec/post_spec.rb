ENV["RAILS_ENV"] = "test"
require_relative "../config/environment"
require "rspec/rails"
require "sidekiq/testing"

ActiveJob::Base.queue_adapter = :test
RSpec.configure { |config| config.use_transactional_fixtures = true }

RSpec.describe Post, type: :model do
  it { expect(Post.send_everywhere).to be_nil }
  it { expect { NoteJob.perform_later }.to have_enqueued_job }
end
