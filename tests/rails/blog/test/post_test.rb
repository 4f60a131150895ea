require "test_helper"
require "sidekiq/testing"

class PostTest < ActiveSupport::TestCase
  include ActiveJob::TestHelper

  test("the application sends") { assert_nil Post.send_everywhere }
  test("the test sends") { assert_enqueued_jobs(1) { NoteJob.perform_later } }
end
