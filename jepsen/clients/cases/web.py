"""Runs the manual's web shop and its target of a webhook, which scripts/clients.sh has put into the current folder."""
import json
import os
import socket
import sys
from contextlib import contextmanager
from http.cookiejar import CookieJar
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import HTTPCookieProcessor, ProxyHandler, Request, build_opener

from cluster import BINARY, SOON, eventually, running

TLS = {
    "py": ', tls=Tls(*(open(f, "rb").read() for f in ["ca.pem", "app.pem", "app-key.pem"]))',
    "mjs": ', { tls: { ca: readFileSync("ca.pem"), cert: readFileSync("app.pem"), key: readFileSync("app-key.pem") } }',
}
IMPORTS = {"py": "from anabranch import Tls\n", "mjs": 'import { readFileSync } from "node:fs";\n'}


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def uvicorn(module, port):
    return [sys.executable, "-m", "uvicorn", f"{module}:app", f"--port={port}", "--log-level=error"]


@contextmanager
def shop(cluster, language, region):
    """Runs the shop with a client of one region, and yields its address."""
    port = free_port()
    kind = "py" if language == "python" else "mjs"
    client = json.dumps(cluster.endpoints[region]) + (TLS[kind] if region == "eu" else "")
    code = Path(f"web_shop.{kind}").read_text().replace("8000", str(port)).replace('["http://127.0.0.1:7101"]', client)
    Path(f"web_{region}.{kind}").write_text(IMPORTS[kind] + code)
    with running(*(uvicorn(f"web_{region}", port) if kind == "py" else ["node", f"web_{region}.mjs"])):
        eventually("the shop listens", lambda: listens(port))
        yield f"http://127.0.0.1:{port}"


def ask(jar, method, url, cookies=None):
    """Returns the body, or the status of an error. `cookies` are sent in place of those in the jar."""
    request = Request(url, method=method, headers={} if cookies is None else {"Cookie": cookies})
    try:
        with build_opener(ProxyHandler({}), HTTPCookieProcessor(jar)).open(request, timeout=SOON) as answer:
            return json.loads(answer.read() or "null")
    except HTTPError as error:
        return error.code


def check_sessions(cluster, language):
    with shop(cluster, language, "eu") as eu, shop(cluster, language, "us") as us:
        jar, hasty = CookieJar(), CookieJar()
        ask(jar, "POST", f"{eu}/carts/web/tea")
        assert ask(jar, "GET", f"{us}/carts/web") == ["tea"]
        (old,) = jar
        assert old.has_nonstandard_attr("HttpOnly") and not old.secure
        damaged = f"{old.name}=AAAA; anabranch-0123456789ab=A; other=\xe9"
        assert ask(CookieJar(), "GET", f"{us}/carts/web", damaged) == ["tea"]

        cluster.kill("us")
        ask(jar, "POST", f"{eu}/carts/web/cake")
        ask(hasty, "GET", f"{eu}/carts/web")
        cluster.kill("eu")
        cluster.start("us")
        # This request began before the last one, and its answer comes later.
        ask(jar, "POST", f"{us}/carts/other/jam", f"{old.name}={old.value}")
        assert len(jar) == 2, jar
        assert ask(CookieJar(), "GET", f"{us}/carts/web") == ["tea"]
        assert ask(jar, "GET", f"{us}/carts/web") == 503
        ask(hasty, "POST", f"{us}/continue")
        assert ask(hasty, "GET", f"{us}/carts/web") == ["tea"]

        cluster.start("eu")
        assert eventually("us has the cake", lambda: (cart := ask(jar, "GET", f"{us}/carts/web")) != 503 and cart) == ["tea", "cake"]
        assert len(jar) == 1, jar

        cluster.must("us", "append", "cart-gone", "Added", "--data", "", "--content-type", "", "--meta", "$forgotten=")
        assert ask(jar, "GET", f"{us}/carts/gone") == []
        cluster.must("us", "append", "cart-gone", "$stream-tombstoned", "--data", "", "--content-type", "")
        assert ask(jar, "GET", f"{us}/carts/gone") == []
    print("ok  a browser never sees an older cart in another region")


def check_webhook(cluster):
    """The specification's own library verifies the posts. It knows only the second of two secrets."""
    old, new = (f"whsec_{letter * 32}" for letter in "AB")
    Path("secrets.txt").write_text(f"\ufeff{old}\r\n{new}\r\n")
    port = free_port()
    cluster.must("eu", "groups", "create", "hook", "--category", "hook", "--attempts", "1")
    cluster.must("eu", "append", "hook-1", "Placed", "--data", '{"name": "Zoë"}')
    cluster.must("eu", "append", "hook-1", "Paid")
    flags = ["--secret-file", "secrets.txt", *cluster.endpoint_flags("eu", cluster.ports["eu"])]
    with (
        running(BINARY, "groups", "webhook", "hook", f"http://127.0.0.1:{port}/hook", *flags),
        running(*uvicorn("billing", port), env=os.environ | {"ANABRANCH_WEBHOOK_SECRET": new}) as target,
    ):
        eventually("the events are posted", lambda: "lag: 0 events" in cluster.must("eu", "groups", "describe", "hook"))
        target.kill()
        got = target.stdout.read().splitlines()
    assert [line.split()[1:] for line in got] == [["hook-1", "Placed"], ["hook-1", "Paid"]], got
    print("ok  a library of Standard Webhooks accepts the posts of a webhook")
