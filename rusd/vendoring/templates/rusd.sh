#
# Runs the rusd that this project has pinned. The first run installs it into your cache, for which it needs uv or
# Python 3.15 or newer.
#
#     sh rusd.sh ARGUMENTS    run rusd with these arguments
#     sh rusd.sh --install    only install rusd, and print its path
#
#     RUSD_BIN=PROGRAM        use this rusd, and install nothing
#     RUSD_CACHE_DIR=FOLDER   install into this folder instead of ~/.cache/rusd; all users can run what root installs there
#     RUSD_NO_DOWNLOAD=1      fail if rusd is not installed yet
#     PYTHON=PROGRAM          install with this Python, if it is 3.15 or newer
#
# shellcheck disable=SC2030,SC2031  # only subshells should see a changed PATH
set -eu

name=@name@
# A git URL with a commit, the URL of a wheel, or the name of a wheel in this folder.
source=@source@
sha256=@sha256@
# These are used only if Python has no pip.
pip=@pip@
default_index=@default_index@

main() {
    program=${RUSD_BIN:-}
    if [ -z "$program" ] || [ "${program##*/}" = rusd.sh ]; then # this script would call itself forever
        choose_folder
        is_installed || install_rusd
        program=$folder/bin/rusd
    fi
    if [ "${1:-}" = --install ]; then
        printf '%s\n' "$program"
    else
        exec "$program" "$@"
    fi
}

fail() {
    printf '%s\n' "$@" "To use a rusd that you have installed yourself, set RUSD_BIN to its path." >&2
    exit 1
}

choose_folder() {
    case ${XDG_CACHE_HOME:-} in
        /*) cache=$XDG_CACHE_HOME/rusd ;;
        *) cache=${HOME:+$HOME/.cache/rusd} ;;
    esac
    cache=${RUSD_CACHE_DIR:-$cache}
    case $cache in
        /*) folder=${cache%/}/servers/$name-$(PATH=$PATH:/usr/bin:/bin && echo "$(uname -s)-$(uname -m)") ;;
        *) fail "rusd has no folder to install into: set RUSD_CACHE_DIR or HOME to an absolute path." ;;
    esac
}

# The marker contains the folder's path, because a virtual environment stops working when it is moved.
# shellcheck disable=SC3013,SC3067  # all shells have -ef and -O
is_installed() {
    [ -f "$folder/installed" ] && [ -r "$folder/installed" ] && IFS= read -r marker <"$folder/installed" &&
        [ "${marker#/}" != "$marker" ] && [ "$marker" -ef "$folder" ] || return 1
    if [ ! -O "${folder%/*}" ] || [ ! -O "$folder" ]; then
        unsafe=$(unsafe_paths 2>&1) || unsafe=${unsafe:-$folder}
        if [ -n "$unsafe" ]; then
            printf '%s\n' "rusd runs another user's install only if you can read it, and only root can change it. Check:" \
                "$unsafe" >&2
            return 1
        fi
    fi
    [ -x "$folder/bin/python" ] && [ -x "$folder/bin/rusd" ]
}

# Print the first few paths through which a third user could change the install or its Python.
# This is not written in Python, because the only Python may be the one in question.
unsafe_paths() (
    PATH=/usr/bin:/bin:$PATH
    user=$(id -u) checked=:
    set -- -perm -020 -o -perm -002
    {
        check_path "$folder" && check_path "$marker" &&
            find "$folder/" \( ! -user 0 -o ! -type l \( "$@" \) \) -prune -print &&
            find "$folder/" -type l | while IFS= read -r link; do check_path "$link" || exit; done &&
            find -L "$folder/stdlib/" -name '*-packages' -prune -o \
                ! -type l \( ! -user 0 ! -user "$user" -o "$@" \) -prune -print -o ! -perm -001 ! -perm -010 -prune ||
            printf '(for the install in %s)\n' "$folder"
    } 2>&1 | sed -n '1,5s/^/    /p'
)

# Check each step from / to a path, and to the targets of its links. In a sticky folder such as /tmp, only the owner
# of an entry can replace it.
check_path() {
    case $checked in *:"$1"/:*) return 0 ;; esac
    [ -z "$1" ] || check_path "${1%/*}" || return 1
    checked=$checked$1/:
    safe=$(find "${1:-/}" -prune \( -user 0 -o -user "$user" \) \( -type l -o -type d -perm -1000 -o ! -perm -020 ! -perm -002 \))
    [ -n "$safe" ] || { ls -ld "${1:-/}"; return 1; }
    [ -L "$1" ] || return 0
    target=$(readlink "$1")
    case $target in /*) check_path "$target" ;; *) check_path "${1%/*}/$target" ;; esac
}

install_rusd() {
    case ${RUSD_NO_DOWNLOAD:-0} in
        0 | false) ;;
        *) fail "rusd is not installed in $folder, or not for this user, and RUSD_NO_DOWNLOAD forbids installing it." ;;
    esac
    find_python </dev/null
    installer | "$python" -IB - "$0" "$folder" "$source" "$sha256" "$(requirements)" "$pip" "$default_index" >&2 || fail
}

# An older $PYTHON is skipped, because a project may have set it for another tool, such as node-gyp.
# A version manager such as pyenv offers the project's version in this folder, and the user's default in /.
find_python() {
    check='import sys; assert sys.version_info >= (3, 15) and sys.implementation.name == "cpython"; print(sys.executable)'
    for place in . /; do
        for each in "${PYTHON:-}" python3 python3.15 python "${UV_PYTHON:-}"; do
            if python=$(exec 2>/dev/null && cd "$place" && "$each" -IBc "$check") && [ -x "$python" ]; then return; fi
        done
    done
    command -v uv >/dev/null ||
        fail "rusd can't be installed, because neither uv nor Python 3.15 or newer is on PATH. Install one of them." \
            "Or set PYTHON to the path of such a Python.${PYTHON:+ $PYTHON is older, or could not be run.}"
    python=$(uv run --quiet --project / --no-project --python 'cpython>=3.15' python -IBc "$check") ||
        fail "rusd can't be installed, because uv could neither find nor download Python 3.15 or newer."
}

installer() {
    cat <<'END'
@installer@
END
}

requirements() {
    cat <<'END'
@requirements@
END
}

main "$@"
