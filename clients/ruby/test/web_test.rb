# frozen_string_literal: true

require_relative "test_helper"

require "rack/mock"
require "sidekiq/web"

# The buttons of Sidekiq's Web UI reach the jobs that its pages list, and no others.
class WebTest < OutboxTest
  BUTTONS = Sidekiq::VERSION.to_i < 8 ? [] : %w[/scheduled/all/delete /scheduled/all/add_to_queue]

  BUTTONS.each do |path|
    define_method(:"test_#{path}") do
      push_both { |job, text| job.perform_in(1.hour, text) }
      before = rows

      assert_equal [["in-redis"]] * 2, [listed("/scheduled"), listed("/scheduled?substr=PlainWorker")]
      press("/scheduled", path)

      assert_equal [before, []], [rows, listed("/scheduled")]
      assert_equal 1, Sidekiq::ScheduledSet.new.to_a.size
    end
  end

  def test_deleting_a_queue
    push_both { |job, text| job.perform_async(text) }

    assert_equal ["in-redis"], listed("/queues/low")
    press("/queues", "/queues/low")

    assert_equal [["PlainWorker"], []], [kinds, in_redis("low")]
  end

  private

  def push_both
    yield PlainWorker, "in-outbox"
    yield PlainWorker.set(outbox_relay: false), "in-redis"
  end

  def listed(page) = request("GET", page).body.scan(/in-(?:outbox|redis)/).uniq

  def press(page, path)
    token = request("GET", page).body[/authenticity_token['"] value=['"]([^'"]+)/, 1]

    assert_equal 302, request("POST", path, params: { authenticity_token: token }).status
  end

  def request(verb, path, **options)
    env = { "rack.session" => @session ||= {}, "HTTP_SEC_FETCH_SITE" => "same-origin" }
    Rack::MockRequest.new(Sidekiq::Web).request(verb, path, env.merge(options))
  end
end
