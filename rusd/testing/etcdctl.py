"""An ``etcdctl`` wrapper that keeps a user's flags from conflicting with the variables that rusd sets."""

import os
import shlex
import shutil
from collections.abc import Mapping
from pathlib import Path

FLAGS = {f"ETCDCTL_{flag.upper()}": f"--{flag}" for flag in ("endpoints", "cacert", "cert", "key", "user")}
"""Maps each environment variable that rusd may set to the equivalent etcdctl flag."""

_WRAPPER = """\
#!/bin/sh
{defaults}
rusd_words=
for rusd_word do
    case $rusd_word in
        --) break ;;
        snapshot | save) [ "$rusd_words" = " snapshot save" ] || rusd_words="$rusd_words $rusd_word" ;;
        {cases}
    esac
done
if [ "$rusd_words" = " snapshot save" ] && [ "${{ETCDCTL_ENDPOINTS-}}" = {urls} ]; then
    ETCDCTL_ENDPOINTS=${{ETCDCTL_ENDPOINTS%%,*}}
fi
exec {real} "$@"
"""


def write_wrapper(folder: Path, variables: Mapping[str, str], *, are_exported: bool = True) -> None:
    """Write a wrapper script into ``folder`` for the ``etcdctl`` on ``PATH``, if there is one.

    etcdctl rejects a flag if the equivalent environment variable is set, so the wrapper unsets any of rusd's
    ``variables`` that a flag overrides.  It does so even if a script has assigned its own value, as in
    ``ETCDCTL_USER=…``, because etcdctl sees that value only as a result of rusd exporting the variable.

    ``snapshot save`` gets only the first endpoint, because it rejects more than one.
    """
    if not (real := shutil.which("etcdctl")):
        return
    ours = {name: shlex.quote(variables[name]) for name in FLAGS if name in variables}
    defaults = [f'[ "${{{name}+set}}" ] || export {name}={value}' for name, value in ours.items()]
    script = _WRAPPER.format(
        defaults="" if are_exported else "\n".join(defaults),
        cases="\n        ".join(f"{FLAGS[name]} | {FLAGS[name]}=*) unset {name} ;;" for name in ours),
        urls=ours["ETCDCTL_ENDPOINTS"],
        real=shlex.quote(os.path.abspath(real)),
    )
    (folder / "etcdctl").write_bytes(os.fsencode(script))
    (folder / "etcdctl").chmod(0o755)


def without_leftovers(caller: Mapping[str, str], ours: Mapping[str, str]) -> dict[str, str]:
    """Return the caller's environment without the etcdctl variables that conflict with rusd's own.

    ``caller`` is the caller's environment, and ``ours`` holds the variables that rusd sets.
    """
    if "ETCDCTL_ENDPOINTS" not in ours:
        return dict(caller)
    conflicting = {"ETCDCTL_DISCOVERY_SRV", *ours}
    if caller.get("ETCDCTL_API") == "2":
        conflicting.add("ETCDCTL_API")
    if "ETCDCTL_USER" in ours:
        conflicting |= {"ETCDCTL_PASSWORD", "ETCDCTL_AUTH_JWT_TOKEN"}
    for names in (["ETCDCTL_CACERT"], ["ETCDCTL_CERT", "ETCDCTL_KEY"]):
        if not all(_is_readable(caller.get(name, "")) for name in names):
            conflicting.update(names)
    return {name: value for name, value in caller.items() if name not in conflicting}


def _is_readable(path: str) -> bool:
    return os.path.isfile(path) and os.access(path, os.R_OK)
