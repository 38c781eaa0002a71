"""The benchmarks on Ray: a head without task slots, and one node for each machine."""

from . import common, ray_offline

# isort: split
import time
from collections.abc import Callable

import ray
import ray.cluster_utils

OBJECT_STORE_BYTES = 2**30


class Ray(common.Cluster):
    def __init__(self) -> None:
        ray_offline.prepare_head()
        self.cluster = ray.cluster_utils.Cluster(shutdown_at_exit=False)
        self.cluster.add_node(num_cpus=0, include_dashboard=False)
        self.started = 0
        # The driver connects first, because it must belong to the head and not to a node that is killed.
        ray.init(address=self.cluster.address, log_to_driver=False)
        super().__init__()
        self.tasks = {task.__name__: ray.remote(task) for task in (common.square, common.slow_square)}
        self.long = ray.remote(common.long_task)
        self.advance = ray.remote(common.advance)
        self.split = ray.remote(num_returns=common.PARTS)(common.split)
        self.merge = ray.remote(common.merge)
        self.counters = ray.remote(num_cpus=0, max_restarts=-1, max_task_retries=-1)(common.Counter)

    def start_machine(self, index: int) -> common.Machine:
        def start(directory: str) -> list[int]:
            node = self.cluster.add_node(
                wait=False,
                num_cpus=1,
                resources={f"machine-{index}": 1},
                object_store_memory=OBJECT_STORE_BYTES,
                temp_dir=directory,
            )
            return [info.process.pid for infos in node.all_processes.values() for info in infos]

        self.started += 1
        return common.Machine(start)

    def wait_for_machines(self) -> None:
        while True:
            nodes = ray.nodes()
            if len(nodes) == 1 + self.started and sum(node["Alive"] for node in nodes) == 1 + common.MACHINES:
                break
            time.sleep(0.05)
        square = self.tasks["square"]
        ray.get([square.options(resources={f"machine-{index}": 0.01}).remote(0) for index in range(common.MACHINES)])

    def map(self, task: Callable[[int], int], inputs: range) -> list[int]:
        return list(ray.get([self.tasks[task.__name__].remote(n) for n in inputs]))

    def long_task(self, pid_file: str, steps: int) -> int:
        return int(ray.get(self.long.remote(pid_file, steps)))

    def round(self, state: int) -> list[int]:
        return list(ray.get([self.advance.remote(part, state) for part in range(common.PARTS)]))

    def shuffle(self, words: int) -> list[int]:
        by_source = [self.split.remote(source, words) for source in range(common.PARTS)]
        return list(ray.get([self.merge.remote(*blocks) for blocks in zip(*by_source, strict=True)]))

    def counter(self, machine: int) -> Callable[[int], int]:
        actor = self.counters.options(resources={f"machine-{machine}": 0.01}).remote()
        return lambda n: int(ray.get(actor.add.remote(n)))


if __name__ == "__main__":
    Ray().run()
