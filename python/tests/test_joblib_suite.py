"""joblib's own tests, from its installed package, with the standin backend in place of its default one.

TESTED_JOBLIB=all runs all of them, which takes a few minutes.
"""

import importlib.resources
import os
import re
from pathlib import Path

from harness import Site

QUICK = "timeout or initializer_reused or initializer_parallel or return_order or fastest_first or exception_dispatch"
#: The cases that cannot pass, by the reason.
NOT_APPLICABLE = {
    "checks the class or the private attributes of loky's backend": (
        r"error_capture|backend_context_manager|batch_statistics_reset|hinting_and_constraints|parallelism_limit"
    ),
    "expects joblib's nested backends, whereas a task runs its own calls of Parallel in sequence": (
        r"nested_backend_context_manager|backend_nesting_level"
    ),
    "expects a numpy.memmap, whereas a task gets a plain array": r"auto_memmap_on_arrays|memmapping_leaks",
    "passes inner_max_num_threads, which is refused in favor of `cores`": r"threadpool_limitation_in_child_[co]",
    "expects loky to refuse a second generator, which works here": r"generator_call_separated_gc.*True",
    "expects loky's wording": r"parallel_pickling|timeout_not_supported",
}


def test_the_applicable_cases_of_joblibs_own_tests_pass(site: Site) -> None:
    runs_all = os.environ.get("TESTED_JOBLIB") == "all"
    selection = "not threading and not multiprocessing and not sequential" + ("" if runs_all else f" and ({QUICK})")
    suite = str(importlib.resources.files("joblib") / "test/test_parallel.py")
    path = os.pathsep.join([site.variables["PYTHONPATH"], str(Path(__file__).parent)])
    options = ["-p", "no:cacheprovider", "-p", "joblib_plugin", "--tb=short", "-k", selection]
    site.python("-m", "pytest", *options, suite, PYTHONPATH=path).child.wait(1800)
    outcomes = [line.split(maxsplit=1) for line in site.lines("outcomes")]
    excused = re.compile("|".join(NOT_APPLICABLE.values()))
    assert [case for outcome, case in outcomes if outcome == "failed" and not excused.search(case)] == []
    assert sum(outcome == "passed" for outcome, _ in outcomes) >= (290 if runs_all else 14)
