# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.25.2"
end
