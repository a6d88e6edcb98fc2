"""One test for each cell. The cells of a fault and a library share a trial, and trials run side by side."""

import itertools
import os
import traceback
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from .. import programs
from . import trial
from .activities import ACTIVITIES
from .conditions import CONDITIONS, PAIRED_FAULTS
from .exceptions import NOT_APPLICABLE, reason
from .faults import FAULTS

LIBRARIES = ("go", "java", "python", "rust")
PAIRS = [f"{fault}+{condition}" for fault in PAIRED_FAULTS for condition in CONDITIONS]
TRIALS = list(itertools.product([*FAULTS, *PAIRS], LIBRARIES))


def applicable(fault, library):
    return [activity for activity in ACTIVITIES if not reason(NOT_APPLICABLE, fault, library, activity)]


@pytest.fixture(scope="module")
def trials(request):
    """Runs the trials of the selected cells."""
    cells = [item.callspec.params for item in request.session.items if getattr(item, "function", None) is test_cell]
    selected = dict.fromkeys((each["fault"], each["library"]) for each in cells)
    for _, library in selected:
        programs.driver(library)
    pool = ThreadPoolExecutor(int(os.environ.get("TABLE_JOBS", "6")))
    running = {(fault, name): pool.submit(trial.run, name, fault, applicable(fault, name)) for fault, name in selected}
    try:
        # pytest changes the environment for each test, and a process that starts at that moment can fail with EFAULT.
        wait(running.values())
    finally:
        pool.shutdown(cancel_futures=True)
    return running


@pytest.mark.parametrize(
    ("fault", "library", "activity"), [(*each, activity) for each in TRIALS for activity in applicable(*each)]
)
def test_cell(trials, fault, library, activity):
    if error := trials[fault, library].exception():
        raise RuntimeError(f"the trial could not run: {error!r}\n{''.join(traceback.format_tb(error.__traceback__))}")
    if failure := trials[fault, library].result()[activity]:
        pytest.fail(failure, pytrace=False)


def test_each_exception_names_cells_and_a_reason():
    for *patterns, why in NOT_APPLICABLE:
        assert why
        for pattern, names in zip(patterns, ([*FAULTS, *CONDITIONS, *PAIRS], LIBRARIES, ACTIVITIES), strict=True):
            assert pattern == "*" or set(pattern.split()) <= set(names)
