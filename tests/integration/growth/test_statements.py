"""Every statement takes as many buffers in a large outbox as in a small one, or `listed.py` says why it does not.

To cover a new statement, let `work.py` run the code that uses it.
"""

import pytest

from tests.harness.buffers import may_grow, metered, quiet_server  # noqa: F401
from tests.harness.walk import BATCH
from tests.integration.growth.listed import IN_ONE_SHAPE, LOOKUPS, NOT_RUN, SCANS
from tests.integration.growth.shapes import SHAPES, create_indexes_by_name, fill
from tests.integration.growth.work import Work, working
from tests.servers.postgres import new_database

SMALL, LARGE = 3_000, 24_000
STEPS = (Work.look, Work.deliver, Work.operate, Work.cut_over, Work.bridge, Work.reconfigure, Work.find_oldest)
MESSAGES_A_PAGE = 35
BUFFERS_AN_UPDATE = 20
MOST_PASSES = 4
"""A scan has a pass for each state, and the walk leaves old versions of rows behind."""
USUAL = ("all due", "analyzed")
CASES = [
    pytest.param(shape, past, id=f"{shape}, {past}", marks=() if (shape, past) == USUAL else pytest.mark.long)
    for shape in SHAPES
    for past in ("analyzed", "never analyzed", "restored")
]


@pytest.mark.parametrize(("shape", "past"), CASES)
@pytest.mark.usefixtures("quiet_server")
def test_a_statement_is_flat_or_listed(postgres, relay_template, tmp_path, shape, past):
    def measure(messages):
        meters = {}
        with new_database(postgres, relay_template(postgres)) as url, working(url, tmp_path / str(messages)) as work:
            if past == "restored":
                create_indexes_by_name(work.stage.conn)
            fill(work.stage.conn, shape, messages, analyzed=past == "analyzed")
            for step in STEPS:
                with metered() as meters[step.__name__]:
                    step(work)
        return meters

    small, large = measure(SMALL), measure(LARGE)
    grown = {
        f"{name} in {step}": (small[step].most[name], buffers)
        for step, meter in large.items()
        for name, buffers in meter.most.items()
        if buffers > allowed(name, shape, small[step].most[name]) + for_further_updates(name, small[step], meter)
    }
    unmeasured = may_grow().difference(NOT_RUN, *(meter.ran for meter in large.values()))
    assert not grown, grown
    assert not unmeasured, f"run these in work.py, or list them: {sorted(unmeasured)}"


def allowed(name, shape, small):
    """The most buffers in the large outbox, for a statement that takes `small` in the small one."""
    if name in LOOKUPS or name in IN_ONE_SHAPE.get(shape, ()):
        return small + 4 * (LARGE - SMALL)
    if name in SCANS:
        return small + MOST_PASSES * (LARGE - SMALL) / MESSAGES_A_PAGE
    # An index gets deeper, and a batch lies on other pages. Now and then, a claim passes the rows of earlier ones.
    return 2 * small + (250 if name.startswith("claims/claims/claim_") else 50)


def for_further_updates(name, small, large):
    """The buffers for rows that only the large run has updated. Chance decides how full a batch is."""
    further = large.most_updated[name] - small.most_updated[name]
    return BUFFERS_AN_UPDATE * min(max(further, 0), 2 * BATCH)


def test_the_lists_name_only_statements_that_may_grow():
    assert {*SCANS, *LOOKUPS, *NOT_RUN}.union(*IN_ONE_SHAPE.values()) <= may_grow()
