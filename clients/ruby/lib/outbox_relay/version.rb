# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.18.0"
end
