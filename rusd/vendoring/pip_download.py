"""Downloads pip for a Python that has none, from where the user's pip would download it.

This module is copied into ``rusd.sh``, so it can use only the standard library.
"""

import base64
import configparser
import contextlib
import hashlib
import html
import http.client
import netrc
import os
import re
import ssl
import sys
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Mapping
from pathlib import Path

_MAX_DOWNLOAD_BYTES = 50_000_000


class DownloadError(Exception):
    """No location has the pinned pip.  The message lists the attempts, without credentials."""


def pip_settings(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the options of ``pip install``, such as ``index-url``, from pip's files and ``variables``."""
    home, chosen = variables.get("HOME") or os.path.expanduser("~"), variables.get("PIP_CONFIG_FILE", "")
    system = [f"{each}/pip" for each in (variables.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":")]
    user = [f"{home}/.pip", (variables.get("XDG_CONFIG_HOME") or f"{home}/.config") + "/pip"]
    if sys.platform == "darwin":
        system.append("/Library/Application Support/pip")
        user.append(f"{home}/Library/Application Support/pip")
    folders = [*system, "/etc", *([] if os.path.exists(chosen) else user)]
    files = configparser.RawConfigParser()
    if chosen != os.devnull:
        try:
            files.read([*(f"{folder}/pip.conf" for folder in folders), chosen])
        except (configparser.Error, UnicodeError) as error:  # its text may quote a password
            raise DownloadError(f"{getattr(error, 'source', 'pip.conf')} is not a valid INI file") from None
    found = [item for section in ("global", "install") if section in files for item in files.items(section)]
    found += [(name[4:], value) for name, value in variables.items() if name.startswith("PIP_")]
    return {name.lower().replace("_", "-"): value for name, value in found if value}


def is_enabled(value: str) -> bool:
    """Return whether pip reads the value of an option as true."""
    return value.lower() in ("1", "true", "t", "yes", "y", "on")


class _Logins(urllib.request.BaseHandler):
    """Sends credentials only to their own server, even after a link or a redirect to another one."""

    def __init__(self, netrc_file: str | None) -> None:
        self._netrc_file = netrc_file
        self._logins: dict[tuple[str, str], str] = {}

    def take_from(self, url: str) -> str:
        """Remember the credentials in ``url``, and return the URL without them."""
        parts = urllib.parse.urlsplit(url)
        login, _, server = parts.netloc.rpartition("@")
        if login:
            self._logins[parts.scheme, server] = urllib.parse.unquote(login if ":" in login else f"{login}:")
        return parts._replace(netloc=server).geturl()

    def http_request(self, request: urllib.request.Request) -> urllib.request.Request:
        parts = urllib.parse.urlsplit(request.full_url)
        login = self._logins.get((parts.scheme, parts.netloc))
        with contextlib.suppress(OSError, netrc.NetrcParseError):
            if not login and (entry := netrc.netrc(self._netrc_file).authenticators(parts.hostname or "")):
                login = f"{entry[0]}:{entry[2]}"
        if login:
            encoded = base64.b64encode(login.encode()).decode()
            request.add_unredirected_header("Authorization", f"Basic {encoded}")
        return request

    https_request = http_request


class PipDownload:
    """The download of pip's wheel.  ``pin`` is its entry in a requirements file, with hashes."""

    def __init__(self, pin: str, default_index: str, variables: Mapping[str, str]) -> None:
        self.name = pin.split(maxsplit=1)[0].replace("==", "-") + "-py3-none-any.whl"
        self._hashes = re.findall(r"sha256:(\w+)", pin)
        self._settings = {
            "index-url": default_index,
            "cert": variables.get("REQUESTS_CA_BUNDLE") or variables.get("CURL_CA_BUNDLE", ""),
        } | pip_settings(variables)
        self._logins = _Logins(variables.get("NETRC") or os.path.expanduser("~/.netrc"))

    def content(self) -> bytes:
        """Return the wheel from the first location that has it.  Raises :class:`DownloadError`."""
        problems = []
        for location in self._locations():
            try:
                return self._wheel_at(location)
            except ValueError, http.client.InvalidURL:  # their text may quote a password
                problem = "this URL, the proxy or the timeout is invalid"
            except urllib.error.HTTPError as response:
                with response:
                    problem = str(response)
            except (OSError, http.client.HTTPException, DownloadError) as error:
                problem = str(error)
            public = re.sub(r"(?<=://).*@|\?.*", "", location)
            problems.append(f"{public}: {problem}")
        title = f"this Python has no pip, and {self.name} can't be downloaded:"
        raise DownloadError("\n    ".join([title, *(problems or ["no package index is set"])]))

    def _locations(self) -> list[str]:
        links = self._settings.get("find-links", "").split()
        if is_enabled(self._settings.get("no-index", "")):
            return links
        indexes = [self._settings["index-url"], *self._settings.get("extra-index-url", "").split()]
        return links + [f"{index.rstrip('/')}/pip/" for index in indexes if index]

    def _wheel_at(self, location: str) -> bytes:
        """Return the wheel from a folder, a page of links, or its own URL."""
        if "://" not in location:
            location = Path(os.path.expanduser(location)).absolute().as_uri()
        path = Path(urllib.parse.unquote(urllib.parse.urlsplit(location).path))
        if location.startswith("file:") and path.is_dir():
            has_only_links = (path / "index.html").exists() and not (path / self.name).exists()
            location = (path / ("index.html" if has_only_links else self.name)).as_uri()
        url, content = self._get(location)
        if not location.endswith(self.name):
            pattern = rf"""(?i)href=["']?([^"'\s>]*{re.escape(self.name)}(\?[^"'\s>#]*)?)["'\s>#]"""
            if not (link := re.search(pattern, content.decode(errors="replace"))):
                raise DownloadError("the file is not listed")
            _, content = self._get(urllib.parse.urljoin(url, html.unescape(link[1])))
        if hashlib.sha256(content).hexdigest() not in self._hashes:
            raise DownloadError("the file does not have the pinned hash")
        return content

    def _get(self, url: str) -> tuple[str, bytes]:
        """Return the URL after redirects, and its content."""
        url, proxy = self._logins.take_from(url), self._settings.get("proxy")
        proxies = {"all": proxy} if proxy else urllib.request.getproxies()
        if "all" in proxies:
            proxies = dict.fromkeys(("http", "https"), proxies["all"]) | proxies
        opener = urllib.request.build_opener(
            self._logins,
            urllib.request.ProxyHandler(proxies),
            urllib.request.HTTPSHandler(context=self._tls_context(url)),
        )
        opener.addheaders = [("Accept", "text/html, */*;q=0.1"), ("User-Agent", "rusd-installer")]
        seconds = float(self._settings.get("timeout") or self._settings.get("default-timeout") or 30)
        with opener.open(url, timeout=seconds) as response:
            return response.url, response.read(_MAX_DOWNLOAD_BYTES)

    def _tls_context(self, url: str) -> ssl.SSLContext:
        context, parts = ssl.create_default_context(), urllib.parse.urlsplit(url)
        if trusted := os.path.expanduser(self._settings["cert"]):
            context.load_verify_locations(*((None, trusted) if os.path.isdir(trusted) else (trusted, None)))
        if own := self._settings.get("client-cert"):
            context.load_cert_chain(os.path.expanduser(own))
        if {parts.hostname, parts.netloc} & set(self._settings.get("trusted-host", "").split()):
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return context
