"""Runs nginx with the configuration of docs/guides/gateway-proxy.md, on loopback and without TLS."""

import asyncio
import grp
import os
import pwd
import re
import shutil
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from .nats_server import free_port

ROOT = Path(__file__).parents[1]
TEMPORARY = "".join(f"{kind}_temp_path {kind};\n" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))


def configuration(port: int, gateways: Sequence[int], extra: str = "") -> str:
    (block,) = re.findall(r"^```nginx\n(.*?)^```$", (ROOT / "docs/guides/gateway-proxy.md").read_text(), re.S | re.M)
    ports = iter(gateways)
    block = re.sub(r":800[12]\b", lambda _: f":{next(ports)}", block)
    block = re.sub(r" *ssl_certificate.*\n", "", block).replace("listen 443 ssl", f"listen 127.0.0.1:{port}")
    if "proxy_read_timeout" in extra:  # This proxy has a timeout of its own, and does not announce it.
        block = re.sub(r".*(proxy_read_timeout|Agentbus-Read-Timeout).*\n", "", block)
    user = f"{pwd.getpwuid(os.getuid()).pw_name} {grp.getgrgid(os.getgid()).gr_name}"  # The default may not exist.
    head = f"user {user};\ndaemon off;\nmaster_process off;\npid nginx.pid;\nevents {{ worker_connections 4096; }}\n"
    return f"{head}http {{\naccess_log off;\n{TEMPORARY}{extra}\n{block}}}\n"


@asynccontextmanager
async def nginx(folder: Path, gateways: Sequence[int], extra: str = "") -> AsyncGenerator[str]:
    """Yield the address of a proxy for the gateways at these two ports. `extra` is added to the `http` block."""
    port, program = free_port(), shutil.which("nginx") or ROOT / ".venv-gateways/nginx/bin/nginx"
    (folder / "nginx.conf").write_text(configuration(port, gateways, extra))
    process = await asyncio.create_subprocess_exec(program, "-p", folder, "-c", "nginx.conf", "-e", "nginx.log")
    try:
        while True:
            assert process.returncode is None, (folder / "nginx.log").read_text()
            with suppress(OSError):
                (await asyncio.open_connection("127.0.0.1", port))[1].close()
                break
            await asyncio.sleep(0.01)
        yield f"http://127.0.0.1:{port}"
    finally:
        if process.returncode is None:
            process.terminate()
        await process.wait()
