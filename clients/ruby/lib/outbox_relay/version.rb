# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.23.3"
end
