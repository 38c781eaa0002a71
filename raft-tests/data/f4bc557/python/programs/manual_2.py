import standin_jobs as standin

with standin.start() as job:
    for index, outcome in job.results(int, ["1", "two"], attempts=1):
        if isinstance(outcome, standin.TaskFailed):
            print("skipping", outcome.input)
