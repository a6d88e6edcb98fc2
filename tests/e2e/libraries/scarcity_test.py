"""A client that is short of bandwidth or threads still does its work, or lets another client do it."""

import pytest

from support.polling import eventually
from support.proxy import Proxy

from .driver import LANGUAGES, Driver

DRIVERS = LANGUAGES


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_write_that_takes_a_ttl_to_upload_succeeds_and_costs_no_lock(cluster, stack, language):
    cluster.cli.run("create", f"/{language}", "")
    proxy = stack.enter_context(Proxy(cluster.ports["client"]))
    driver = stack.enter_context(Driver(language, [proxy.balanced]))
    driver("lock", f"/locks/{language}")
    token = driver.wait_for(f"/locks/{language}")
    proxy.rate = 100_000
    assert driver("set", f"/{language}", "x" * 1_000_000) == "1"
    assert driver.held() == {f"/locks/{language}": token}


def test_a_java_leader_whose_job_gets_no_thread_resigns_and_campaigns_again(cluster, stack):
    short = stack.enter_context(Driver("java", cluster.endpoints, is_limited=True))
    rival = stack.enter_context(Driver("go", cluster.endpoints))
    with short.without_new_threads():
        short("lead", "/election")
        rival("lock", "/election")
        rival.wait_for("/election")
    rival("unlock", "/election")
    eventually(lambda: short.held("/election"))
