"""`standin run` with a Python script."""

from harness import Site

SCRIPT = """
    import helper
    def work(n):
        log("runs", n)
        return helper.FACTOR // (n + FIX)
    with standin.start() as job:
        print(sys.argv[1:], job.finish(job.map(work, [3, 2, 1, 0], attempts=3)))
"""


def test_a_failed_job_resumes_after_a_fix_and_is_named_after_its_script(site: Site) -> None:
    def run(*options: str) -> list[str]:
        return [site.command, "run", "-n", "3", *options, "--", "python", "job.py", "--peers", "x"]

    site.write("FACTOR = 6", "helper.py")
    site.write(SCRIPT.replace("FIX", "0"))
    site.spawn(run()).exits(70, "ZeroDivisionError", "--resume")
    assert "job.py" in site.spawn([site.command, "jobs"]).exits(0)
    before = len(site.lines("runs"))
    site.write(SCRIPT.replace("FIX", "1"))
    assert "['--peers', 'x'] [2, 3, 6, 6]\n" in site.spawn(run("--resume")).exits(0)
    assert site.lines("runs")[before:] == ["0"]


def test_the_package_runs_the_command(site: Site) -> None:
    assert site.python("-m", "standin_jobs", "map", "--each", "n=1..2", "echo").exits(0) == "1\n2\n"
