"""The procedures of tls.md and accounts.md."""

import re
import shutil
import ssl
import tempfile
from pathlib import Path
from socket import create_connection

from support.polling import TIMEOUT, eventually

from .deployment import Deployment
from .invariants import wait_until_healthy
from .manual import adapt, blocks
from .workstation import certificate, query, run

CLIENTS = "clients/ann.pem clients/shop.pem clients/backup.pem"


def renew_certificates(site: Deployment) -> None:
    (renew,) = blocks("tls.md#renew-certificates")
    for host in site.members:
        run(adapt(renew, {"member-1": f"member-{site.certificates[host]}", "prod": "quorate", "localhost": host}))
    renew_clients(CLIENTS)
    distribute(site)


def rotate_members_ca(site: Deployment) -> None:
    (rotation,) = blocks("tls.md#rotate-a-ca")
    rotate(site, rotation)


def rotate_clients_ca(site: Deployment) -> None:
    (rotation,) = blocks("tls.md#rotate-a-ca")
    site.invalid_logins.append(keep_copy("clients/ann"))
    rotate(site, adapt(rotation, {"members/member-*[0-9].pem": CLIENTS, "members": "clients"}))


def revoke_renewed_certificate(site: Deployment) -> None:
    run("quorate tls create-cert --dir clients client web")
    logins = [keep_copy("clients/web")]
    for _ in range(2):
        renew_clients("clients/web.pem")
        logins.append(keep_copy("clients/web"))
    for login in logins:
        query(*login, "auth")
    revoke(site, "clients", "web")
    site.invalid_logins += logins


def replace_token(site: Deployment) -> None:
    site.invalid_logins.append([f"--auth=token:{Path('ci.token').read_text().strip()}"])
    (old,) = query("token", "list")["tokens"]
    (commands,) = blocks("accounts.md#tokens")
    run(adapt(commands, {"42b91cc4186b1012": old["id"]}))


def revoke(site: Deployment, ca: str, name: str) -> None:
    (commands,) = blocks("tls.md#revoke-certificates")
    # The page waits for the rejection at its own sample member. The invariants wait at every member.
    update_list, _wait, delete = adapt(commands, {"clients": ca, "web": name}).splitlines()
    run(update_list)
    site.copy_tls()
    run(delete)


def renew_clients(files: str) -> None:
    (commands,) = blocks("tls.md#renew-certificates")
    run(adapt(commands.splitlines()[0], {"members members/member-1.pem": f"clients {files}"}))


def rotate(site: Deployment, rotation: str) -> None:
    _, trust, renew, replace = re.split(r"# \d\..*", rotation)
    for step in (trust, renew, replace):
        run(step)
        distribute(site)


def distribute(site: Deployment) -> None:
    """Copies the TLS files, and waits until each member presents its current certificate."""
    site.copy_tls()
    files = [Path(f"members/member-{site.certificates[host]}.pem") for host in site.members]
    current = [ssl.PEM_cert_to_DER_cert(file.read_text()) for file in files]
    eventually(lambda: [presented_by(host) for host in site.members] == current, interval=0.2, ignoring=OSError)
    wait_until_healthy()
    site.load.wait_for_write()


def presented_by(host: str) -> bytes | None:
    context = ssl.create_default_context(cafile="members/ca.pem")
    context.load_cert_chain("clients/ann.pem", "clients/ann-key.pem")
    with context.wrap_socket(create_connection((host, 7400), TIMEOUT), server_hostname=host) as stream:
        return stream.getpeercert(binary_form=True)


def keep_copy(stem: str) -> list[str]:
    """Copies a certificate and its key, as their owner might. Returns the options to log in with the copy."""
    copy = f"{tempfile.mkdtemp(dir='.')}/{Path(stem).name}"
    for suffix in (".pem", "-key.pem"):
        shutil.copy(stem + suffix, copy + suffix)
    return certificate(copy)
