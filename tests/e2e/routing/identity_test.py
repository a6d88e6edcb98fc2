"""Mutual TLS, by the steps of docs/develop/mutual-tls.md."""

import pytest

from support.command_line import replace
from third_party.xds.certificates import Authority

covers = pytest.mark.covers
TLS = "tls, --identity"


def identity(name):
    return f"--identity=spiffe://quorate.internal/service/default/{name}"


@covers(TLS)
def test_turning_mutual_tls_on_and_off_fails_no_call(service, callers, authority):
    running = [service.add("a"), service.add("b")]

    def replace_all(names, tls):
        for name in names:
            running.append(service.add(name, tls=tls))
            callers.follow_traffic(*(each.name for each in running))
            old = running.pop(0)
            service.run("drain", old.name)
            callers.reach(*(each.name for each in running))
            old.stop()

    callers.open()
    with callers.failing_no_call():
        replace_all("cd", authority.files(service.name))
        for option in (identity(service.name), "--identity="):
            service.policy(option)
            callers.follow_traffic("c", "d")
        replace_all("ef", None)


@covers(TLS)
def test_keys_reach_their_owners_with_and_without_tls(service, callers, authority):
    service.add("plain")
    service.add("secure", tls=authority.files(service.name))
    service.policy("--balancing=ring-hash")
    callers.open()
    callers.follow_ring()


@covers(TLS, "identity.names")
def test_only_the_holder_of_the_identity_is_called(service, callers, others, authority, work):
    service.add("holder", tls=authority.files("holder"))
    # This one trusts the callers and has the right name, but from another CA.
    foreign = service.add("foreign", tls=[authority.ca, *Authority(work / "foreign").files("holder")[1:]])
    renamed = service.add("renamed", tls=authority.files(service.name))
    plain = service.add("plain")
    service.policy(identity("holder"))
    callers.open()
    with callers.failing_no_call():
        callers.each(lambda caller: caller.expect_shares({"holder": 1}))
    assert not renamed.arrivals

    # A change also applies to connections that are already open.
    service.policy(identity(service.name))
    callers.reach("renamed")
    assert not foreign.arrivals and not plain.arrivals
    others.open()
    others.expect(lambda caller: "plain" in caller.count(8), True)


@covers(TLS)
def test_without_an_identity_an_instance_needs_the_name_of_the_service(service, callers, authority):
    service.add("right", tls=authority.files(service.name))
    wrong = service.add("wrong", tls=authority.files("another"))
    callers.open()
    callers.each(lambda caller: caller.expect_shares({"right": 1}))
    assert not wrong.arrivals


@covers(TLS)
def test_an_open_channel_uses_a_new_ca_and_certificate(stack, service, callers, authority, work):
    service.add("old", tls=authority.files(service.name))
    callers.open()
    callers.reach("old")
    successor = Authority(work / "successor")
    with callers.failing_no_call():
        for file, renewed in zip(authority.files("caller"), successor.files("caller")):
            stack.callback(replace, file, file.read_text())
            kept = file.read_text() if file == authority.ca else ""
            replace(file, kept + renewed.read_text())
        service.add("new", tls=successor.files(service.name))
        callers.follow_traffic("old", "new")
