"""The programs in examples/."""

import os
import runpy
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest
from scripts import ROOT, line

from quorate import Client, UnavailableError, connect
from support.cluster import Cluster, frozen
from support.command_line import run
from support.polling import TIMEOUT, eventually

EXAMPLES = Path(__file__).parents[1] / "examples"


def test_gunicorn_s_workers_share_a_registration_that_drains(client: Client, name: str, tmp_path: Path) -> None:
    (tmp_path / "app.py").write_text(
        "import os\ndef app(_, respond):\n    respond('200 OK', [])\n    return [b'%d' % os.getpid()]"
    )
    command = [sys.executable, "-m", "gunicorn", "--config", str(EXAMPLES / "gunicorn_config.py")]
    command += ["--no-control-socket", "--workers=2", "--bind=127.0.0.1:0", "app:app"]
    environment = os.environ | {"SERVICE": name, "INSTANCE": "a"}

    def worker() -> bytes:
        with closing(HTTPConnection(service.instances[0].endpoint, timeout=TIMEOUT)) as connection:
            connection.request("GET", "/")
            return connection.getresponse().read()

    with (
        client.follow(name) as service,
        subprocess.Popen(command, cwd=tmp_path, env=environment, start_new_session=True) as master,
    ):
        try:
            eventually(lambda: service.instances)
            version = service.version
            first = worker()
            os.kill(int(first), signal.SIGTERM)
            eventually(lambda: not Path("/proc", first.decode()).exists())
            assert worker() != first and service.version == version
            master.terminate()
            eventually(lambda: service.instances[0].status == "draining")
            assert worker()
            assert master.wait(TIMEOUT) == 0
            eventually(lambda: not service.instances)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(master.pid, signal.SIGKILL)


def test_a_rolling_restart_of_the_counter_loses_no_increment_and_fails_no_request(quorate_client: Client) -> None:
    program = str(EXAMPLES / "sharded_counter.py")
    example, stop = runpy.run_path(program), threading.Event()
    values: dict[str, list[int]] = {f"key-{number}": [] for number in range(16)}

    def start(id: str) -> subprocess.Popen[str]:
        command, pipe = [sys.executable, program, "serve", id], subprocess.PIPE
        process = cleanup.enter_context(subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True))
        cleanup.callback(process.kill)
        assert line(process).startswith("serving")
        eventually(
            lambda: any(each and each.holder and each.holder.id == id for each in map(service.shard_for, values))
        )
        return process

    def load() -> None:
        while not stop.is_set():
            for key, seen in values.items():
                seen.append(example["increment"](service, key))

    with quorate_client.follow(example["SERVICE"]) as service, ThreadPoolExecutor() as pool, ExitStack() as cleanup:
        cleanup.callback(stop.set)
        instances = {id: start(id) for id in "ab"}
        loads = [pool.submit(load) for _ in range(3)]
        for id, process in instances.items():
            process.terminate()
            assert (process.communicate(timeout=TIMEOUT)[1], process.returncode) == ("", 0)
            start(id)
        stop.set()
        for each in loads:
            each.result()
        last = dict(map(str.split, run(sys.executable, program, "increment", *values).splitlines()))
    assert all(seen and sorted(seen) == list(range(1, int(last[key]))) for key, seen in values.items())


def test_the_tutorial_s_worker_survives_an_outage_that_outlasts_its_session() -> None:
    worker = (ROOT / "docs/start/tutorials/shards.md").read_text().split("<<'END'\n")[1].split("\nEND\n")[0]
    command = [sys.executable, "-c", worker.replace("connect()", "connect(session_timeout=4)"), "a", "1"]
    with Cluster(1) as cluster, connect(cluster.endpoints, session_timeout=4) as client:
        environment = os.environ | {"QUORATE_ENDPOINTS": cluster.endpoints[0]}
        pipe = subprocess.PIPE
        with subprocess.Popen(command, env=environment, stdout=pipe, stderr=pipe, text=True) as process:
            try:
                eventually(lambda: client.exists("/orders/7") and client.get("/orders/7").data)
                with frozen(*cluster.processes):
                    eventually(lambda: line(process) == "lost 7")
                    pytest.raises(UnavailableError, connect, cluster.endpoints, connect_timeout=2)
                client.ensure_session()
                eventually(lambda: client.get("/orders/7").stat.version > 1)
            finally:
                process.kill()
