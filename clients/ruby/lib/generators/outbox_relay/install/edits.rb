# frozen_string_literal: true

module OutboxRelay
  module Generators
    # The install generator's changes to the application's own files, and their reversal for `bin/rails destroy`.
    # Each changed line has a comment that says how to undo it.
    module Edits
      CODE = ["{app,config,db,lib,spec,test}/**/*.{rb,rake}", "Procfile*"].freeze
      ADAPTER = /^([ \t]*[\w.:]*(?:config\.active_job|ActiveJob::Base)\.queue_adapter[ \t]*=[ \t]*)(\S+)(.*?)(?=\r?$)/
      ADDED = " # added by outbox_relay"
      BEFORE = " # before outbox_relay: "
      DEVELOPMENT = "# Sidekiq takes jobs from the outbox by itself while no relay runs."
      ADDED_LINES = /^.*#{ADDED}\R|^ *#{DEVELOPMENT}\R|^ *OutboxRelay\.development_relay = \w+\R/
      DUMPED = /^ *# The schema "relay" is loaded.*\R *create_outbox_relay.*\R+/

      private

      def configuration_files = Dir.glob("config/**/*.rb", base: destination_root)

      def adapters_in(path) = read(path).scan(ADAPTER).map(&:second)

      # Sets our adapter in place of each one that matches `replaced`.
      def replace_adapters(path, replaced)
        rewrite(path, with_adapters(read(path)) do |adapter, rest|
          ":outbox_relay#{rest}#{BEFORE}#{adapter}" if adapter.match?(replaced)
        end)
      end

      # A line without our comment gets Sidekiq's adapter, since the jobs are Sidekiq's.
      def undo_edits(path)
        rewrite(path, with_adapters(read(path).gsub(ADDED_LINES, "")) do |adapter, rest|
          kept, _, previous = rest.partition(BEFORE)
          "#{previous.presence || ":sidekiq"}#{kept}" if adapter.match?(/\A\Woutbox_relay\W?\z/)
        end)
      end

      def with_adapters(text)
        text.gsub(ADAPTER) do |line|
          assignment, adapter, rest = Regexp.last_match.captures
          (changed = yield adapter, rest) ? assignment + changed : line
        end
      end

      def rewrite(path, text)
        return if text == read(path)

        say_status :edit, path
        File.binwrite(File.join(destination_root, path), text) unless options[:pretend]
      end

      # The places, as "path:line", where the application's code matches `pattern`.
      def places(pattern)
        Dir.glob(CODE, base: destination_root).flat_map do |path|
          read(path).lines.each_with_index.filter_map do |line, index|
            "#{path}:#{index + 1}" if line.sub(/#(?!\{).*/, "").match?(pattern)
          end
        end
      end

      def read(path) = File.join(destination_root, path).then { |file| File.file?(file) ? File.binread(file) : "" }
    end
  end
end
