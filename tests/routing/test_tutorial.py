"""The files of the plug-in tutorial serve a cluster of separate processes."""

import re
import tomllib
from pathlib import Path

import pytest

import crescando
from crescando import registry
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.errors import PluginError, RefusedError
from crescando.testing.acceptance import launched
from crescando.tools.cli.main import main
from tests.cluster.nodes.clusters import until

PAGE = Path(__file__).parents[2] / "docs" / "developers" / "plugins" / "tutorial.md"


def test_tutorial_files_serve_a_cluster(tmp_path, monkeypatch, request, capsys):
    files = dict(re.findall(r"Save this as \*\*(\S+)\*\*:\n\n```\w+\n(.*?)```", PAGE.read_text(), re.DOTALL))
    (tmp_path / "tiers.py").write_text(files["tiers.py"])
    ((group, entries),) = tomllib.loads(files["pyproject.toml"])["project"]["entry-points"].items()
    info = tmp_path / "crescando_tiers-0.1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Name: crescando-tiers\nVersion: 0.1.0\n")
    (info / "entry_points.txt").write_text(f"[{group}]\ntiers = {entries['tiers']}\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    registry.refresh()
    request.addfinalizer(registry.refresh)

    with launched(tmp_path, "supervision.suspicion_s = 60\n" + files["cluster.toml"]) as store:
        table = store.create_table("old_orders", like={"id": [1]}, primary_key="id")
        table.insert({"id": [1, 2]}).result()
        store.cluster.command("freeze", "old_orders")
        url = f"crescando://{read_cluster_file(tmp_path / 'cluster.toml').entries[0].address}"
        with crescando.connect(url, tls="certs", client="kiosk", connect_s=120, timeout_s=120) as kiosk:
            with pytest.raises(RefusedError, match="admin"):
                kiosk.cluster.command("thaw", "old_orders")
            assert kiosk.table("old_orders").count(isolation="basic") == 2
        with pytest.raises(PluginError, match="'tiers': table 'old_orders' is read-only"):
            table.delete("id = 1").result()
        with pytest.raises(PluginError, match="cannot drop table 'old_orders'"):
            store.drop_table("old_orders")

        def status():
            main(["status"])
            return capsys.readouterr().out

        until(lambda: "table 'old_orders': storage/s2" in status(), "the status lists the table")
