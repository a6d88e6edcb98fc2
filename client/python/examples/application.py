"""A registered service whose leader queues jobs, and whose workers do each once, with a greeting from a setting.

Start it several times: python application.py NAME. It continues after an outage, and after `quorate session close`.
"""

import asyncio
import itertools
import logging
import sys

import quorate
from quorate import aio

ATTEMPTS_MAX = 10


async def schedule(jobs: aio.Queue, leadership: aio.Leadership) -> None:
    for number in itertools.count():
        await jobs.put(f"{leadership.token}-{number}".encode())
        await asyncio.sleep(0.5)


async def work(client: aio.Client, jobs: aio.Queue) -> None:
    setting = client.config("greeter.greeting")
    while True:
        async with jobs.receive() as job:
            try:
                if job.attempt > ATTEMPTS_MAX:
                    # A job that always fails would block the queue.
                    await client.transaction().create(f"/greeter/failed-{job.token}", job.data).ack(job).commit()
                    continue
                revision = await setting.get()
                greeting = revision.data if revision else b"hello"
                await client.transaction().create(f"/greeter/done/{job.data.decode()}", greeting).ack(job).commit()
            except quorate.Error as error:
                logging.getLogger(__name__).warning("the job returns to the queue: %s", error)


async def main(name: str) -> None:
    async with aio.connect() as client, client.register("greeter", name, "127.0.0.1", 8080):
        await client.ensure_path("/greeter/done")
        jobs = client.queue("/greeter/jobs")
        leading = client.lead("/greeter/leader", lambda leadership: schedule(jobs, leadership), name.encode())
        await asyncio.gather(leading, work(client, jobs))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
