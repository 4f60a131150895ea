# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.8.0"
end
