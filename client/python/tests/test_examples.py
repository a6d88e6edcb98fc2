"""The programs in examples/."""

import os
import signal
import subprocess
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

from support import TIMEOUT, until

from quorate import Client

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
            until(lambda: service.instances)
            version = service.version
            first = worker()
            os.kill(int(first), signal.SIGTERM)
            until(lambda: not Path("/proc", first.decode()).exists())
            assert worker() != first and service.version == version
            master.terminate()
            until(lambda: service.instances[0].status == "draining")
            assert worker()
            assert master.wait(TIMEOUT) == 0
            until(lambda: not service.instances)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(master.pid, signal.SIGKILL)
