# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.4.0"
end
