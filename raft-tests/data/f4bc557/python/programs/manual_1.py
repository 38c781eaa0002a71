import standin_jobs as standin

def loss(rate):
    epoch, weight = standin.restore((0, 0.0))  # or the saved progress
    while epoch < 100:
        epoch, weight = epoch + 1, weight + rate * (1 - weight)
        standin.save((epoch, weight))
    return abs(weight - 0.9)

with standin.start() as job:
    rates = [0.001, 0.01, 0.1]
    losses = job.map(loss, rates, timeout=3600)
    print(job.finish(min(zip(losses, rates))))
