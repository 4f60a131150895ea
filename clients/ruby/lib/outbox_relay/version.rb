# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.15.1"
end
