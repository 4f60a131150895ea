# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.1.0"
end
