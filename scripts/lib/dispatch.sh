# Sourced by scripts/soak and scripts/bench, which run the scripts of one directory by name.

# Prints the comment at the top of a script.
describe() { sed -n '1d; /^#/!q; s/^# \?//p' "$1"; }

# dispatch DIRECTORY NAME [ARGUMENT...]: runs that script of the repository's DIRECTORY, or lists the scripts and exits with 64.
dispatch() {
    local directory script
    directory=$(dirname "$0")/../$1
    script=$directory/${2:-}
    if [ -f "$script" ] && [ -x "$script" ]; then
        if [ "${3:-}" = --help ]; then describe "$script" && exit; fi
        exec "$script" "${@:3}"
    fi
    echo "usage: scripts/${0##*/} NAME [ARGUMENT...|--help]" >&2
    for script in "$directory"/*; do
        if [ -f "$script" ] && [ -x "$script" ]; then
            printf '  %-22s %s\n' "${script##*/}" "$(describe "$script" | sed -n '1{s/:\( scripts\/.*\|$\)//; p}')" >&2
        fi
    done
    exit 64
}
