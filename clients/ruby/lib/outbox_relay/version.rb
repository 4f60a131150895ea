# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.0.0"
end
