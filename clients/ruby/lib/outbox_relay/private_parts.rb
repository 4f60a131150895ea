# frozen_string_literal: true

module OutboxRelay
  # The guard for uses of another gem's private parts. Ruby itself says nothing if a method that we override is gone,
  # or a variable that we read, and jobs would then silently bypass the transaction.
  module PrivateParts
    class << self
      # Raises unless the instances of `owner` have these methods. Call it before they are overridden.
      def check(gem_name, owner, *names)
        name = names.find { |one| !owner.method_defined?(one) && !owner.private_method_defined?(one) }
        missing(gem_name, "#{owner}##{name}") if name
      end

      # The value of an instance variable, which has one of these names. Raises if there is none.
      def read(gem_name, object, *names)
        name = names.find { |one| object.instance_variable_defined?(one) }
        name ? object.instance_variable_get(name) : missing(gem_name, "#{names.first} of #{object.class}")
      end

      def missing(gem_name, part)
        version = Gem.loaded_specs[gem_name]&.version || "(of unknown version)"
        raise UnsupportedLibrary, "#{gem_name} #{version} lacks a private part that outbox_relay uses (#{part}): " \
                                  "upgrade outbox_relay, or go back to the version of #{gem_name} that worked"
      end
    end
  end
end
