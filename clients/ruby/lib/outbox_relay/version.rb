# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.6.0"
end
