# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.13.1"
end
