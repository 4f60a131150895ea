# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.24.3"
end
