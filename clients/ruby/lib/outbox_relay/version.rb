# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.2.1"
end
