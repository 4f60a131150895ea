# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.14.0"
end
