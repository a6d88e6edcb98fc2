"""A member warns of its memory well before it rejects writes."""

from support.cluster import Cluster


def test_a_growing_tree_raises_the_warning_while_a_tenth_of_the_headroom_is_left():
    cluster = Cluster(1)
    cluster.commands[0][:0] = ["prlimit", f"--data={600 << 20}"]

    def headroom():
        return cluster.cli("cluster", "status")["members"][0]["resources"]["memory_headroom_bytes"]

    with cluster:
        assert not cluster.cli.findings("memory")
        initial = headroom()
        # A rejected write fails the test.
        while not cluster.cli.findings("memory"):
            cluster.cli.run("create", "--sequential", "/value-", "-", stdin="x" * 1_000_000)
        assert headroom() >= initial / 10
