import json
import os
from pathlib import Path

import pytest

from agentdrive import AgentDriveError, APIError, Client, Drive
from agentdrive._json import Fields


def test_a_key_goes_only_to_its_url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    url, key = os.environ["BL_API_URL"], os.environ["BL_API_KEY"]
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))

    def account(url: str, key: str) -> Client:
        monkeypatch.setenv("BL_API_URL", url)
        monkeypatch.setenv("BL_API_KEY", key)
        return Client.from_environment()

    with pytest.raises(AgentDriveError, match="no account"):
        account("", key)
    (tmp_path / "agentdrive").mkdir()
    (tmp_path / "agentdrive/login.json").write_text(
        json.dumps({"api_url": url, "api_key": key, "workspace": "default"})
    )
    with pytest.raises(AgentDriveError, match="BL_API_KEY is not;"):
        account("http://127.0.0.1:1", "")
    with pytest.raises(AgentDriveError, match="not the key of your login"):
        account("", "another")
    with pytest.raises(AgentDriveError, match="not the URL"):
        account("ftp://127.0.0.1", key)
    with pytest.raises(APIError) as refused:
        Drive.temporary(client=account(url, "another"))
    assert refused.value.status == 401
    assert account(url.removesuffix("v0") + "console/ ", "").url == url
    with Drive.temporary(client=account("", "")) as drive:
        assert drive.run("echo from the login").stdout == "from the login\n"


def test_a_key_for_https_is_not_sent_unencrypted() -> None:
    with pytest.raises(AgentDriveError, match="unencrypted"):
        Client("127.0.0.1", "key").sandbox_url(Fields({"url": "http://127.0.0.1/default/sandboxes/a"}))
