# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.20.5"
end
