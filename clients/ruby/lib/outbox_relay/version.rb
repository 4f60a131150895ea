# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.5.0"
end
