# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.3.0"
end
