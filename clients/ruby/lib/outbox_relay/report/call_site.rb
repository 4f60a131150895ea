# frozen_string_literal: true

module OutboxRelay
  module Report
    # The line of the application that sends a job.
    module CallSite
      OURS = File.expand_path("../..", __dir__)
      # The libraries that only pass a send on.
      PLUMBING = %r{\A<|/lib/(active_job|action_mailer|active_support|sidekiq|rspec)(/|\.rb)}
      TEST = %r{\A((engines|packs|plugins|modules)/[^/]+/)?(test|spec|features)/|_(test|spec)\.rb\z}

      class << self
        # `site`, and `caller` for the next file of the application, since many sends share a helper. The site is in a
        # gem if no line of the application is involved. Nil for a job that a test sends itself.
        def fields
          frames = caller_locations.reject { |frame| path(frame).start_with?(OURS) }
          site, outer = application_frames(frames)
          site ||= frames.find { |frame| !plumbing?(frame) }
          { site: place(site), caller: place(outer) }.compact if site && !test?(site)
        end

        private

        def application_frames(frames)
          libraries = other_folders
          frames.select { |frame| path(frame).start_with?(root) && !path(frame).start_with?(*libraries) }
                .take_while { |frame| !test?(frame) }.uniq(&:path)
        end

        def other_folders = [*Gem.path, "#{root}vendor", "#{root}bin"].map { "#{_1}/" }.reject { root.start_with?(_1) }

        def place(frame) = frame && "#{relative(frame)}:#{frame.lineno}"

        def plumbing?(frame) = path(frame).match?(PLUMBING) || path(frame).start_with?(RbConfig::CONFIG["rubylibdir"])

        def test?(frame) = relative(frame).match?(TEST)

        def relative(frame) = path(frame).delete_prefix(root)

        def path(frame) = frame.absolute_path || frame.path.to_s

        def root = File.join((defined?(::Rails.root) && ::Rails.root) || Dir.pwd, "")
      end
    end
  end
end
