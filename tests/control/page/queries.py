"""Sends the page's requests without a browser."""

import json
import re
import urllib.request

from tests.control.test_api import Api


def api_of(server):
    return Api(*server.timeline_url.split("/page#token="))


def query(server, name, **arguments):
    status, response = api_of(server)(f"/page/{name}", arguments)
    assert status == 200, response
    return response["result"]


def saved_html(server, parameters=""):
    api = api_of(server)
    request = urllib.request.Request(f"{api.url}/timeline.html?{parameters}", headers=api.headers)
    with urllib.request.urlopen(request, timeout=60) as response:
        return response.read().decode()


def saved_data(server, parameters=""):
    return json.loads(re.search(r'id="recording">(.*?)</script>', saved_html(server, parameters))[1])
