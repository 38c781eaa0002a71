"""Scripts and tasks that fork."""

import signal

import pytest
from harness import Site, wait_until


def test_forks_of_the_script_and_of_a_task_do_not_disturb_the_job(site: Site) -> None:
    job = site.run("""
        import multiprocessing
        def pooled(n):
            with multiprocessing.get_context("fork").Pool(2) as pool:
                pool.map(standin.save, ["from a fork"] * 4)
                return sum(pool.map(abs, range(n))), standin.restore("none")
        with standin.start() as job:
            outcomes = job.results(pooled, [5])
            if (child := os.fork()) == 0:
                sys.exit(0)
            os.waitpid(child, 0)
            print(pooled(4), list(outcomes))
    """)
    assert job.exits(0) == "(6, 'none') [(0, (10, 'none'))]\n"


@pytest.mark.parametrize("call", ["terminate_forks()", "job.once(terminate_forks)"])
def test_a_fork_can_be_terminated_immediately(site: Site, call: str) -> None:
    job = site.run(f"""
        def terminate_forks():
            for _ in range(50):
                if (child := os.fork()) == 0:
                    time.sleep(20)
                    os._exit(0)
                os.kill(child, signal.SIGTERM)
                if os.waitpid(child, 0)[1] != signal.SIGTERM:
                    return "survived"
            return "terminated"
        with standin.start() as job:
            print({call}, job.map(abs, [-1]))
    """)
    assert job.exits(0) == "terminated [1]\n"
    assert job.err == ""


def test_a_signal_during_a_fork_stops_the_script(site: Site) -> None:
    site.write("""
        with standin.start() as job:
            if os.fork() == 0:
                os._exit(0)
            time.sleep(20)
            print("survived")
    """)
    assert run_with_signal_in_fork(site) == ""


def run_with_signal_in_fork(site: Site) -> str:
    # This hook is registered before those of the package, so it runs after them, immediately before the fork.
    hook = "os.register_at_fork(before=lambda: os.kill(os.getpid(), signal.SIGTERM))"
    job = site.python("-c", f"import os, signal; {hook}; exec(open('job.py').read())")
    return job.exits(128 + signal.SIGTERM)


def test_a_fork_does_not_lose_an_interrupt_before_its_first_statement(site: Site) -> None:
    site.write("""
        with standin.start() as job:
            if (child := os.fork()) == 0:
                os._exit(0)
            print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), job.map(abs, [-1]))
    """)
    # In the new process, this hook runs before those of the package.
    hook = "os.register_at_fork(after_in_child=lambda: os.kill(os.getpid(), signal.SIGINT))"
    job = site.python("-c", f"import os, signal; {hook}; exec(open('job.py').read())")
    assert job.exits(0) == f"{-signal.SIGINT} [1]\n"


def test_a_signal_stops_a_script_that_keeps_forking(site: Site) -> None:
    job = site.run("""
        with standin.start() as job:
            while True:
                if (child := os.fork()) == 0:
                    os._exit(0)
                os.waitpid(child, 0)
                log("forks", child)
    """)
    wait_until("the script forks", lambda: site.lines("forks"))
    job.child.terminate()
    job.exits(128 + signal.SIGTERM)


def test_a_fork_keeps_the_signal_mask_of_both_processes(site: Site) -> None:
    job = site.run("""
        def masks():
            signal.pthread_sigmask(signal.SIG_SETMASK, [signal.SIGINT])
            child = os.fork()
            log("masks", *(number.name for number in signal.pthread_sigmask(signal.SIG_SETMASK, [])))
            if child == 0:
                os._exit(0)
            os.waitpid(child, 0)
        with standin.start() as job:
            masks()
            job.once(masks)
    """)
    job.exits(0)
    assert site.lines("masks") == ["SIGINT"] * 4


def test_the_resend_of_a_postponed_signal_is_not_a_second_request(site: Site) -> None:
    site.write("""
        import ctypes

        with standin.start() as job:
            try:
                if os.fork() == 0:
                    os._exit(0)
                # This call keeps the interpreter's lock, so the duplicate is handled late, but before the resend.
                ctypes.PyDLL(None).system(f"kill {os.getpid()}; sleep 1".encode())
                time.sleep(20)
            finally:
                time.sleep(0.3)
                print("cleaned up")
    """)
    assert run_with_signal_in_fork(site).strip() == "cleaned up"
