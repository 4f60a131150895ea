# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.17.0"
end
