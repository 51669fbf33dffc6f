from collections.abc import Sequence
from pathlib import Path
from typing import Self

from deepagents import create_deep_agent
from langchain_core.language_models.fake_chat_models import GenericFakeChatModel
from langchain_core.messages import AIMessage, HumanMessage, ToolMessage

from agentdrive import Drive
from agentdrive.deepagents import AgentDriveBackend


class ScriptedModel(GenericFakeChatModel):
    def bind_tools(self, tools: Sequence[object], **_: object) -> Self:
        return self


def test_an_agent_works_in_a_fork(drive: Drive, repository: Path) -> None:
    drive.upload(repository)
    fork = drive.fork()
    backend = AgentDriveBackend(fork.sandbox(path="/work"))
    steps: list[tuple[str, dict[str, str | int], str]] = [
        ("ls", {"path": "/work"}, "/work/price"),
        ("read_file", {"file_path": "/work/price"}, "10"),
        ("edit_file", {"file_path": "/work/price", "old_string": "10", "new_string": "12"}, "1 instance"),
        ("write_file", {"file_path": "/work/docs/it's.md", "content": "Größe\n"}, "it's.md"),
        ("grep", {"pattern": "Größe", "path": "/work/docs"}, "it's.md"),
        ("glob", {"pattern": "**/*.md", "path": "/work"}, "it's.md"),
        ("read_file", {"file_path": "/work/missing"}, "not_found"),
        ("execute", {"command": "git diff --stat; exit 3"}, "exit code 3"),
        ("execute", {"command": "sleep 600", "timeout": 1}, "killed after 1"),
    ]
    calls = [AIMessage("", tool_calls=[{"name": s[0], "args": s[1], "id": str(i)}]) for i, s in enumerate(steps)]
    agent = create_deep_agent(ScriptedModel(messages=iter([*calls, AIMessage("done")])), backend=backend)

    messages = agent.invoke({"messages": [HumanMessage("Raise the price.")]})["messages"]

    for (_, _, want), answer in zip(steps, (m for m in messages if isinstance(m, ToolMessage)), strict=True):
        assert want in answer.text
    assert {c.path for c in fork.diff(exclude=[".git"])} == {"/price", "/docs", "/docs/it's.md"}
    files = backend.download_files(["/work/price", "/work/missing", "/work"])
    assert [(f.content, f.error) for f in files] == [(b"12\n", None), (None, "file_not_found"), (None, "is_directory")]
    uploads = backend.upload_files([("/work/price/below", b""), ("/work/empty", b"")])
    assert [bool(u.error) for u in uploads] == [True, False]
    assert backend.execute("head -c 5000000 /dev/zero | tr '\\0' x").truncated
