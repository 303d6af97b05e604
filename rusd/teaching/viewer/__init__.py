"""The page that shows a cluster: a live lab, or a recording of a lesson, a simulation or a chaos run.

The page is a single self-contained file, so it also works from disk.  It is written in plain JavaScript
modules, which :func:`page` embeds.  Read them in this order:

* ``model.js`` and ``log.js``: the state of the cluster, and how events change it
* ``history.js`` and ``player.js``: rewinding and playback
* ``words.js``: events as sentences
* ``app.js``: starts the page, and draws its parts: ``cluster.js`` (with ``messages.js``), ``logs.js``,
  ``timeline.js``, ``events.js``, ``trace.js``, ``keys.js``, ``curves.js``, ``details.js`` and ``controls.js``
* ``keyboard.js``: the keys that control time, and the focus
* ``live.js``: the connection to a lab
"""

from collections.abc import Mapping
from typing import Any

from rusd.web import RECORDING, bundle, script_json


def page(recording: Mapping[str, Any] | None = None) -> str:
    """Return the page as HTML.

    ``recording`` is a JSON object as described in :mod:`rusd.teaching.events`.  Without it, the page connects
    to the lab that serves it.
    """
    return bundle(__name__).replace(RECORDING, "" if recording is None else script_json(recording))
