# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.21.3"
end
