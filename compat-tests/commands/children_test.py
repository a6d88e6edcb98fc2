"""A child command uses its parent's cluster only as a default."""

import pytest
from cluster import Cluster
from command_line import QUORATE, run


@pytest.mark.cluster(1)
def test_a_child_with_its_own_endpoints_inherits_no_tls_files(cluster, work, monkeypatch):
    run(QUORATE, "tls", "create-ca", "--dir", work)
    run(QUORATE, "tls", "create-cert", "--dir", work, "member", "1", "--host", "127.0.0.1")
    files = [f"--tls-certificate={work}/member-1.pem", f"--tls-key={work}/member-1-key.pem"]
    with Cluster(1, "--client-tls=required", "--tls-client-auth=none", *files) as secured:
        (work / "quorate").mkdir()
        named = f'[clusters.prod]\nendpoints = "{secured.endpoints[0]}"\ntls_ca = "{work}/ca.pem"\n'
        (work / "quorate/config.toml").write_text(named)
        monkeypatch.setenv("XDG_CONFIG_HOME", str(work))
        run(QUORATE, "--cluster", "prod", "lock", "/lock", "--", *cluster.cli.command, "put", "/own", "value")
    assert cluster.cli.run("get", "/own") == "value"
