#!/usr/bin/env python3
"""Asks a running Prometheus every query of the dashboards: check-queries.py FILE URL. check-monitoring.py writes FILE."""

import json
import sys
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener


def has_answer(url: str, query: str) -> bool:
    asked = urlencode({"query": query.replace("$region", "eu").replace("$installation", "compose")})
    with build_opener(ProxyHandler({})).open(f"{url}/api/v1/query?{asked}", timeout=10) as answer:
        # Lists of alerts and of failed calls are empty while all is well. A wrong query raises an error.
        may_be_empty = query.startswith("ALERTS") or 'outcome!="ok"' in query
        # The demo has no users.
        may_be_empty |= "anabranch_quota_" in query or "anabranch_access_time_left" in query
        return bool(json.load(answer)["data"]["result"]) or may_be_empty


def main(file: str, url: str) -> None:
    queries = [rule["expr"] for rule in json.loads(Path(file).read_text())["groups"][0]["rules"]]
    if silent := [query for query in queries if not has_answer(url, query)]:
        sys.exit("\n".join(f"error: this query has no answer: {query}" for query in silent))


if __name__ == "__main__":
    main(*sys.argv[1:])
