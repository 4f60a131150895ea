# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.21.2"
end
