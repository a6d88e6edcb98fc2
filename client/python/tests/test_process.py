"""Signals, forks and the interpreter's exit."""

import signal

from scripts import line, script

from quorate import Client
from support.polling import eventually


def test_ctrl_c_ends_a_wait_and_leaves_no_contender(client: Client, name: str) -> None:
    code = f"""
        signal.signal(signal.SIGINT, signal.default_int_handler)
        client = quorate.connect()
        try:
            client.lock("/{name}/l")
        except KeyboardInterrupt:
            print("interrupted")
            sys.stdin.read()
    """
    with client.lock("/l"), script(code) as waiter:
        eventually(lambda: len(client.children("/l")) == 2)
        waiter.send_signal(signal.SIGINT)
        assert line(waiter) == "interrupted"
        eventually(lambda: len(client.children("/l")) == 1)


def test_a_child_connects_and_cannot_harm_its_parent(name: str) -> None:
    with script(f"""
        import pytest
        with quorate.connect() as client, client.lock("/{name}") as lock, client.watch("/{name}") as watch:
            for connects in (False, True) * 3:
                if os.fork() == 0:
                    if connects:
                        quorate.connect().set("/{name}", b"child")
                        assert asyncio.run(quorate.aio.connect()).state == "connected"
                    for call in (lambda: client.get("/"), lambda: lock.held, lock.wait_lost, watch.next):
                        pytest.raises(quorate.ForkError, call)
                    sys.exit()
                assert os.wait()[1] == 0
            client.transaction().guard_lock(lock.path, lock.token).commit()
            print(watch.next().data, lock.held)
    """) as parent:
        assert line(parent) == "b'child' True"


def test_gevent_still_gets_calls_and_log_records(name: str) -> None:
    with script(f"""
        import gevent, gevent.monkey, logging, queue, logging.handlers, warnings
        warnings.simplefilter("ignore", gevent.monkey.MonkeyPatchWarning)
        gevent.monkey.patch_all()
        signal.alarm(30)
        records = queue.Queue()
        logging.getLogger("quorate").addHandler(logging.handlers.QueueHandler(records))
        with quorate.connect() as client, client.register("{name}", "a", "host.invalid", 1):
            print(records.get().levelname)
    """) as process:
        assert line(process) == "WARNING"


def test_a_child_of_multiprocessing_closes_its_clients(client: Client, name: str) -> None:
    with script(f"""
        import multiprocessing
        locks = []
        work = lambda: locks.append(quorate.connect(session_timeout=40).lock("/{name}/l"))
        multiprocessing.get_context("fork").Process(target=work).start()
    """):
        pass
    assert client.children("/l") == []


def test_the_interpreter_closes_open_clients_and_exits_quietly(client: Client, name: str) -> None:
    with script(f"""
        client = quorate.connect(session_timeout=40, chroot="/{name}")
        lock = client.lock("/l")
        client.register("{name}", "a", "127.0.0.1", 1)
        def read():
            while True:
                client.get("/")
        for target in (read, lambda: client.lock("/l"), client.watch("/w").next):
            threading.Thread(target=target, daemon=True).start()
        while len(client.children("/l")) < 2:
            pass
    """):
        pass
    assert (client.children("/l"), client.follow(name).instances) == ([], [])
