"""Runs the scripts that install the chart and the Debian package in namespaces."""

import os
import shutil
from pathlib import Path

import pytest

from support import tools


def test_members_start_from_the_rendered_chart():
    if not shutil.which("helm"):
        os.environ["PATH"] += f":{tools.conda('kubernetes-helm')}"
    tools.call("deploy/helm/check.sh")


@pytest.mark.slow
@pytest.mark.all_features
def test_the_debian_package_installs_upgrades_and_purges():
    tools.require("help2man lintian systemd", "help2man", "lintian", "systemctl")
    # xz would take minutes for the debug programs.
    compression = {"DPKG_DEB_COMPRESSOR_TYPE": "gzip", "DPKG_DEB_COMPRESSOR_LEVEL": 1}
    tools.call("deploy/debian/test.sh", PROGRAMS=Path(os.environ["QUORATED"]).parent, **compression)
