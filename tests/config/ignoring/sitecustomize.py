"""Makes each ``Config`` in this process ignore one flag.  Python imports this at startup, from PYTHONPATH."""

import os

from rusd.config import FLAGS, Config


def ignore(flag, counterpart=""):
    """Give ``flag`` its default value from now on, or else the value of its ``counterpart``."""
    attribute, default, initialize = FLAGS[flag].attribute, FLAGS[flag].default, Config.__init__

    def initialize_wrongly(config, **fields):
        initialize(config, **fields)
        value = getattr(config, FLAGS[counterpart].attribute) if counterpart else default
        object.__setattr__(config, attribute, value)

    Config.__init__ = initialize_wrongly


if mistake := os.environ.get("IGNORED_FLAG"):
    ignore(*mistake.split())
