"""A client that has worked treats a rejected credential, a withdrawn right and a full budget as outages."""

import time

import pytest

from support.cluster import Cluster, frozen
from support.command_line import replace
from support.polling import eventually

from . import caches
from .driver import LANGUAGES, TTL, CommandError, Driver, assert_exclusive

DRIVERS = LANGUAGES
HOME = "/apps/shop"
CACHED = f"{HOME}/cached"


@pytest.fixture
def cluster(stack):
    started = stack.enter_context(Cluster(1, "--default-access=deny"))
    started.superuser.run("team", "create", "shop", "token:shop")
    return started


def issue(cluster, file):
    replace(file, cluster.superuser.run("token", "create", "shop", "--ttl=1h"))
    return file


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_token_that_never_worked_is_final(cluster, work, language):
    token = issue(cluster, work / "token")
    cluster.superuser.run("token", "revoke", "shop")
    with pytest.raises(CommandError, match="AUTH_FAILED"), Driver(language, cluster.endpoints, token=token):
        pass


@pytest.mark.parametrize("fault", ["late_token", "withdrawn_right", "full_budget"])
def test_long_lived_objects_work_again(cluster, stack, work, fault):
    admin = cluster.superuser
    token = issue(cluster, work / "token")
    drivers = [stack.enter_context(Driver(language, cluster.endpoints, token=token)) for language in LANGUAGES]
    admin.run("create", f"{HOME}/watched", "")
    caches.start(cluster, drivers, CACHED)
    with admin.holding(f"{HOME}/go"), admin.holding(f"{HOME}/java"):
        for driver in drivers:
            driver("watch", f"{HOME}/watched")
            driver("lock", f"{HOME}/{driver}")
            driver("register", f"shop/{driver}", 1)
            driver.wait_for(f"shop/{driver}/0")
            assert driver("call", f"shop/{driver}", "key") == driver.id
        eventually(lambda: [len(admin.run("ls", f"{HOME}/{driver}").split()) for driver in drivers], [2, 2])

        if fault == "late_token":
            admin.run("token", "revoke", "shop")
        elif fault == "withdrawn_right":
            admin.run("role", "revoke", "shop", "token:shop")
        else:
            # A full budget prevents only new leases, so the old ones must expire.
            with frozen(*(driver.process for driver in drivers)):
                time.sleep(TTL + 2)
                for path in (HOME, "/quorate/registry/shop"):
                    admin.run("quota", "set", path, "--nodes=1")
        admin.run("set", f"{HOME}/watched", "")
        admin.run("delete", f"{CACHED}/first/child")
        time.sleep(TTL + 2)
        assert [driver.held() for driver in drivers] == [{}, {}]

        if fault == "late_token":
            issue(cluster, token)
        elif fault == "withdrawn_right":
            admin.run("role", "grant", "shop", "token:shop")
        else:
            for path in (HOME, "/quorate/registry/shop"):
                admin.run("quota", "set", path, "--nodes=1000")

    for driver in drivers:
        driver.wait_for(f"{HOME}/{driver}")
        driver.wait_for(f"shop/{driver}/0")
    eventually(lambda: [driver.changes for driver in drivers], [[(f"{HOME}/watched", 1)]] * 2)
    caches.assert_current(cluster, drivers, CACHED)
    # A channel that merely kept its old copy would miss this exchange.
    for driver, other in zip(drivers, reversed(drivers)):
        other("register", f"shop/{driver}", 1)
        driver("leave", f"shop/{driver}")
    eventually(
        lambda: [driver("call", f"shop/{driver}", "key") for driver in drivers], ["java", "go"], ignoring=CommandError
    )
    assert_exclusive(drivers)
