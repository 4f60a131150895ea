# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.13.0"
end
