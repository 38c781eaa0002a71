import standin_jobs as standin

def total(n):
    first, result = standin.restore((0, 0))
    for step in range(first, 300):
        result += n * step
        standin.save((step + 1, result))
    return result

with standin.start() as job:
    print(job.finish(job.map(total, [1, 2, 3])))
