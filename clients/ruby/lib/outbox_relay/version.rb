# frozen_string_literal: true

module OutboxRelay
  VERSION = "1.7.5"
end
