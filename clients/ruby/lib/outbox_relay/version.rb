# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.12.2"
end
