# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.22.3"
end
