"""The gem's own tests, its style, its signatures and its package."""

import re

import pytest

from tests.servers.rails import GEM, NEWEST, ruby_of

ALL_TESTS = """ruby -e 'Dir["test/*_test.rb"].each { |file| require "./#{file}" }' -- --seed 1"""


def test_minitest_suite(gem):
    output = gem(ALL_TESTS)
    assert re.search(r"^[1-9]\d+ runs, \d+ assertions, 0 failures, 0 errors, 0 skips", output, re.MULTILINE), output


def test_rspec_matchers(gem):
    assert "4 examples, 0 failures" in gem("rspec")


def test_rubocop():
    with ruby_of(NEWEST) as ruby:
        assert "no offenses detected" in ruby.at("repository/clients/ruby")("rubocop --cache false")


@pytest.mark.long
def test_signatures_hold_for_the_calls_of_the_tests(gem):
    """RBS checks the arguments and the result of each call, and raises for a wrong one."""
    gem("/usr/bin/rbs3.* -I sig validate --silent")
    checked = gem.at(RBS_TEST_TARGET="OutboxRelay,OutboxRelay::*", RBS_TEST_OPT="-I sig", RBS_TEST_LOGLEVEL="error")
    files = "-r ./test/test_helper_test -r ./test/databases_test -r ./test/publish_test"
    output = checked(f"ruby -r rbs/test/setup {files} -e '' -- --exclude '/invalid|unknown|refused|each_diff/'")
    assert " 0 failures, 0 errors" in output
    wrong = checked.run("ruby -r rbs/test/setup -r ./test/app/application -e 'OutboxRelay.job_sink = 1'")
    assert "RBS::Test::Tester::TypeError" in wrong.stdout


def test_built_gem_installs_and_publishes_without_rails_or_sidekiq(gem):
    gem("gem build --output $HOME/built.gem && gem install --local --no-document $HOME/built.gem")
    installed = gem("gem contents --no-prefix outbox_relay").split()
    sources = [path for folder in ("lib", "sig") for path in (GEM / folder).rglob("*") if path.is_file()]
    assert {str(path.relative_to(GEM)) for path in sources} <= set(installed)
    script = """
        require "logger"
        require "outbox_relay"
        ActiveRecord::Base.establish_connection(ENV["PRIMARY_URL"])
        OutboxRelay.publish("order.paid", { at: Time.utc(2030) }, run_at: 5.minutes)
        p [ActiveRecord::Base.connection.select_value("select payload::text from relay.outbox"), defined?(Sidekiq)]
        p Gem.loaded_specs["outbox_relay"].dependencies.map(&:name)
    """
    output = gem.at(RUBYLIB="", SCRIPT=script)('ruby -e "$SCRIPT"')
    assert output.splitlines()[-2:] == [r'["{\"at\":\"2030-01-01T00:00:00.000Z\"}", nil]', '["activerecord"]']


def test_a_private_part_that_has_moved_is_named_with_its_gem(ruby):
    load = 'require "outbox_relay"; ActiveRecord::Base.name'
    moved = {
        ("sidekiq", "raw_push"): f"Sidekiq::Client.remove_method(:raw_push); {load}",
        ("activerecord", "add_record"): f"""
            require "active_record/connection_adapters/abstract_adapter"
            ActiveRecord::ConnectionAdapters::RealTransaction.undef_method(:add_record); {load}
        """,
        ("activerecord", "@raw_connection"): f"""
            {load}
            pool = Struct.new(:active_connection?).new(ActiveRecord::ConnectionAdapters::AbstractAdapter.allocate)
            OutboxRelay::Transactions.writable?(pool)
        """,
    }
    for (name, part), script in moved.items():
        shell = ruby.at("repository/clients/ruby", RUBYLIB="lib", SCRIPT=script)
        output = shell.run('ruby -r logger -r active_record -r sidekiq -e "$SCRIPT"').stdout
        assert re.search(rf"{name} \d+\.\d.*{part}.*UnsupportedLibrary", output), output
