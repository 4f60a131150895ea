"""`manage.py check` compares the jobs with the project's relay.toml."""

from tests.harness.django_jobs import SINK
from tests.harness.django_site import WITH_LIBRARY
from tests.harness.facts import Facts

SECOND_ROUTE = '[sinks.slow]\ntype = "local"\n[[routes]]\nkind = "read"\nsink = "slow"'


def test_the_check_names_a_job_that_would_run_twice(site):
    site.configure(SINK.format("thread") + SECOND_ROUTE)
    site.settings |= WITH_LIBRARY
    assert site.manage("check").stderr == Facts("job_runs_twice ... relay.W012 ... library.jobs:read")
