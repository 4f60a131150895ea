# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.11.0"
end
