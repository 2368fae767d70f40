"""The cases of queues and locks, through Python's asyncio client."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator

from troupe_k2v import AsyncBucket, AsyncJob, AsyncLock, AsyncPartition, AsyncQueue, Op

from .comparison import Scale
from .notes import note
from .servers import Troupe

TAKE_JOBS = 100
LEASE_SECONDS = 600


def acknowledgements(troupe: Troupe, scale: Scale) -> Iterator[str]:
    takes = scale.size(5, 1)

    def work_off(finish: Callable[[AsyncPartition, AsyncJob], Awaitable[object]]) -> float:
        for _ in range(takes):
            troupe.bucket["jobs"].transact(Op.enqueue(note(number)) for number in range(TAKE_JOBS))

        async def work() -> None:
            async with AsyncBucket.from_url(troupe.url) as bucket:
                partition = bucket["jobs"]
                for _ in range(takes):
                    jobs = await AsyncQueue(partition, lease=LEASE_SECONDS).take(limit=TAKE_JOBS)
                    assert len(jobs) == TAKE_JOBS
                    assert all(await asyncio.gather(*(finish(partition, job) for job in jobs)))

        return troupe.cpu_time(lambda: asyncio.run(work()), takes * TAKE_JOBS).total

    yield scale.compare(
        "µs per job",
        (f"taking {TAKE_JOBS} jobs, and `ack` of each", lambda: work_off(lambda _, job: job.ack())),
        ("pipelined `delete` of each", lambda: work_off(lambda partition, job: partition.delete(job.sort_key))),
    )


def contended_lock(troupe: Troupe, scale: Scale) -> Iterator[str]:
    turns = scale.size(64, 4)

    def take_turns(tasks: int) -> float:
        async def contend(bucket: AsyncBucket) -> None:
            for _ in range(turns // tasks):
                async with AsyncLock(bucket["locks"], "contended").hold():
                    pass

        async def work() -> None:
            async with AsyncBucket.from_url(troupe.url) as bucket:
                await asyncio.gather(*(contend(bucket) for _ in range(tasks)))

        return troupe.cpu_time(lambda: asyncio.run(work()), turns).total

    yield scale.compare(
        "µs per turn",
        (f"{turns} tasks of one process wait for a lock", lambda: take_turns(turns)),
        ("one task", lambda: take_turns(1)),
    )
