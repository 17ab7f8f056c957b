"""Server configurations with settings that an operator has added by hand, as a real nats-server reads them."""

import subprocess
import time

import pytest

from agentbus.errors import ConfigurationError
from agentbus.messaging._sites._config_syntax import config_text, parse_config
from agentbus.security.realm import Layout, create
from agentbus.security.realm._machine_files import MachineFile
from agentbus.security.realm._machine_server import unpack
from agentbus.security.realm._site_folders import make_hub
from harness.nats_server import binary

BY_HAND = """\
# our own settings
PINGS = 4
ping_max $PINGS  # a variable
max_control_line: 32KB; max_pending = 70m
http: 127.0.0.1:8222
log_file: 'C:\\logs\\nats.log'
server_tags: [ zone-a,  // a comment in a list
  "M\\xc3\\xbcnchen \\"Süd\\"\\t\\x0c" ]
jetstream {
  store_dir: "./jetstream"
  # a comment in a block
  sync_interval: always
  include ./storage.conf
}
"""


def digest(folder, name):
    """Return nats-server's verdict on a file, which ends with a hash of the settings that it has read."""
    checked = subprocess.run([binary(), "-t", "-c", name], cwd=folder, capture_output=True, text=True, check=False)
    assert checked.returncode == 0, checked.stderr
    return checked.stderr.partition("sha256:")[2]


def test_written_configuration_means_the_same_to_nats_server(tmp_path):
    (tmp_path / "storage.conf").write_text("max_file_store: 20GB\n")
    (tmp_path / "by_hand.conf").write_text(BY_HAND, "utf-8")
    written = config_text(parse_config(BY_HAND))
    (tmp_path / "written.conf").write_text(written)
    assert digest(tmp_path, "written.conf") == digest(tmp_path, "by_hand.conf") != ""
    assert written.startswith("# our own settings\n")
    assert parse_config(written) == parse_config(BY_HAND)
    assert parse_config(written)["server_tags"] == ["zone-a", 'München "Süd"\t\f']


def test_json_object_is_a_configuration():
    assert parse_config('{\n "port": 1, "tls": {"verify": true}\n}\n') == {"port": 1, "tls": {"verify": True}}


def test_settings_in_another_syntax_reach_the_machine_of_a_hub(tmp_path):
    realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=int(time.time()))
    path = realm.server() / "server.conf"
    path.write_text(path.read_text() + BY_HAND.replace("include ./storage.conf", "max_file_store: 20GB"), "utf-8")
    make_hub(realm, "127.0.0.1:7422", int(time.time()))
    unpack(MachineFile.load(realm.folder / "127.0.0.1.server"), tmp_path, enroller=False, sync_interval="1m")
    settings = parse_config((tmp_path / "machine/server.conf").read_text())
    storage = {"store_dir": "./jetstream", "sync_interval": "1m", "max_file_store": 20 << 30, "domain": "hub"}
    assert (settings["jetstream"], settings["max_control_line"], settings["http"]) == (storage, 32768, "127.0.0.1:8222")
    assert "include 'accounts.conf'" in settings


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("port: 1\ntls: {timeout: 5\n", "server.conf has a syntax error in line 3"),
        ('port: 1\nhost: "open\n', "server.conf has a syntax error in line 2"),
        ('tags: ["\\u00fc"]', "server.conf has a syntax error in line 1"),
        ("include 'tls.conf'\n", "server.conf lacks the setting tls"),
        ("tls: {}\ncluster {listen: 6222}", "server.conf lacks the setting cluster.port"),
    ],
)
def test_unusable_configuration_is_refused_with_its_file(tmp_path, text, error):
    realm = create(tmp_path / "realm", Layout(realm="plant"), now_s=int(time.time()))
    (realm.server() / "server.conf").write_text(text)
    with pytest.raises(ConfigurationError, match=error):
        realm.sign_anew(int(time.time()))
