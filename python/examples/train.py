"""Trains one model for each learning rate. After a lost machine, a task continues with its saved weights.

Run it with `standin run -n 3 -- python train.py [EPOCHS]`.
"""

import hashlib
import sys

import numpy as np
from numpy.typing import NDArray

import standin_jobs as standin

Array = NDArray[np.float64]
EPOCHS = int(sys.argv[1]) if len(sys.argv) > 1 else 20_000
RATES = [0.01, 0.1, 1.0]


def load() -> tuple[Array, Array]:
    random = np.random.default_rng(0)
    features = random.normal(size=(4000, 50))
    return features, (features @ random.normal(size=50) > 0).astype(float)


def train(rate: float) -> Array:
    features, labels = load()
    first, weights = standin.restore((0, np.zeros(features.shape[1])))
    for epoch in range(first, EPOCHS):
        # The batch depends only on the epoch, so a task that resumes gets the same ones.
        rows = np.random.default_rng(epoch).integers(len(labels), size=256)
        predictions = 1 / (1 + np.exp(-features[rows] @ weights))
        weights = weights - rate * features[rows].T @ (predictions - labels[rows]) / len(rows)
        standin.report_progress(epoch / EPOCHS)
        standin.save((epoch + 1, weights))
    return weights


def main() -> None:
    with standin.Job() as job:
        models = job.finish(job.map(train, RATES))
    features, labels = load()
    for rate, weights in zip(RATES, models, strict=True):
        accuracy = np.mean((features @ weights > 0) == labels)
        print(f"rate {rate}: accuracy {accuracy:.3f}, weights {hashlib.sha256(weights.tobytes()).hexdigest()[:16]}")


if __name__ == "__main__":
    main()
