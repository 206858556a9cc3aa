# Sourced by scripts/soak and scripts/bench, which run the scripts of one directory by name.

# Prints the comment at the top of a script.
describe() { sed -n '1d; /^#/!q; s/^# \?//p' "$1"; }

# script_of PATH: prints the script PATH, or the script `run` of the folder PATH. Fails if there is none.
script_of() {
    local script=$1
    if [ -d "$script" ]; then script+=/run; fi
    [ -f "$script" ] && [ -x "$script" ] && echo "$script"
}

# dispatch DIRECTORY NAME [ARGUMENT...]: runs that script of the repository's DIRECTORY, or lists the scripts and exits with 64.
dispatch() {
    local directory entry script
    directory=$(dirname "$0")/../$1
    if script=$(script_of "$directory/${2:-}"); then
        if [ "${3:-}" = --help ]; then describe "$script" && exit; fi
        exec "$script" "${@:3}"
    fi
    echo "usage: scripts/${0##*/} NAME [ARGUMENT...|--help]" >&2
    for entry in "$directory"/*; do
        if script=$(script_of "$entry"); then
            printf '  %-22s %s\n' "${entry##*/}" "$(describe "$script" | sed -n '1{s/:\( scripts\/.*\|$\)//; p}')" >&2
        fi
    done
    exit 64
}
