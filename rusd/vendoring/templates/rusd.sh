#
# Runs the rusd that this project has pinned. The first run installs it into your cache, for which it needs uv or
# Python 3.11 or newer.
#
#     sh rusd.sh ARGUMENTS    run rusd with these arguments
#     sh rusd.sh --install    only install rusd, and print its path
#
#     RUSD_BIN=PROGRAM        use this rusd, and install nothing
#     RUSD_CACHE_DIR=FOLDER   install into this folder instead of ~/.cache/rusd
#     RUSD_NO_DOWNLOAD=1      fail if rusd is not installed yet
set -eu

name=@name@
# A git URL with a commit, the URL of a wheel, or the name of a wheel in this folder.
source=@source@
sha256=@sha256@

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
is_installed() {
    [ -O "${folder%/*}" ] && [ -x "$folder/bin/python" ] && [ -x "$folder/bin/rusd" ] && [ -f "$folder/installed" ] &&
        IFS= read -r marker <"$folder/installed" && [ "$marker" = "$folder" ]
}

install_rusd() {
    case ${RUSD_NO_DOWNLOAD:-0} in
        0 | false) ;;
        *) fail "rusd is not installed in $folder, and RUSD_NO_DOWNLOAD forbids installing it." ;;
    esac
    here=$(case $0 in */*) CDPATH='' cd -- "${0%/*}/" ;; esac && pwd)
    uv=$(command -v uv || true)
    case $uv in '' | /*) ;; *) uv=$PWD/$uv ;; esac
    # In the root folder, uv, pip and pyenv don't find the project's configuration.
    (cd / && run_installer - "$folder" "$source" "$sha256" "$here" "$uv" "$(requirements)") </dev/null >&2 || fail
}

run_installer() {
    check='import sys; sys.exit(sys.version_info < (3, 11) or sys.implementation.name != "cpython")'
    [ -n "$uv" ] || check="import ensurepip; $check"
    for python in python3 python3.11 python3.12 python3.13 python3.14 python3.15 python "${UV_PYTHON:-}"; do
        if "$python" -I -c "$check" >/dev/null 2>&1; then
            installer | "$python" -I "$@"
            return
        fi
    done
    if [ -z "$uv" ]; then
        echo "rusd can't be installed, because neither uv nor Python 3.11 or newer is on PATH."
        echo "Install one of them. On Debian and Ubuntu, Python also needs the package python3-venv."
        return 1
    fi
    if ! "$uv" run --quiet --no-project --python 'cpython>=3.11' python -I -c ''; then
        echo "rusd can't be installed, because uv could neither find nor download Python 3.11 or newer."
        return 1
    fi
    installer | "$uv" run --quiet --no-project --python 'cpython>=3.11' python -I "$@"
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
