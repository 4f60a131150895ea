# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.10.1"
end
