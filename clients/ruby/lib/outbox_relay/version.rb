# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.19.1"
end
