# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.16.0"
end
