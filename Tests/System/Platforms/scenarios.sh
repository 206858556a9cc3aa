# Sourced by scripts/test-platforms: runs scenarios and the commands of the documentation, and reports the results.

passed=0 failed=0 skipped=0

# scenario TITLE COMMAND...: runs the command in a subshell that stops at the first error, and sets $outcome to ok or FAILED.
# Do not call it in a condition, where bash ignores errors.
scenario() {
    local log=$logs/${1//[^a-zA-Z0-9]/-}.log began=$SECONDS
    : >"$work/details"
    ("${@:2}") </dev/null >"$log" 2>&1 &
    if wait $!; then outcome=ok passed=$((passed + 1)); else outcome=FAILED failed=$((failed + 1)); fi
    echo "$outcome: $1$(cat "$work/details") ($((SECONDS - began)) s)"
    if [ $outcome = FAILED ]; then { tail -n 25 "$log" && echo "(the end of $log)"; } | sed 's/^/    /' >&2; fi
}

# Adds to the scenario's result line.
detail() { printf '; %s' "$*" >>"$work/details"; }

skip() { # TITLE REASON
    if [ -n "${CI:-}" ]; then
        echo "FAILED: $1: $2" && failed=$((failed + 1))
    else
        echo "skipped: $1: $2" && skipped=$((skipped + 1))
    fi
}

summarize() {
    echo "platforms: $passed passed, $failed failed, $skipped skipped"
    [ $failed = 0 ]
}

# run_commands HOST COMMANDS: with the scenario's variables.
variables=()
run_commands() { on "$1" env "${variables[@]}" timeout 900 bash -o pipefail -exc "$2"; }

# follow HOST PAGE HEADING [NUMBER]: runs the `sh` blocks of a section of docs/how-to/PAGE.md, or only the block NUMBER.
follow() {
    local commands
    commands=$(awk -v heading="$3" -v wanted="${4:-}" '
        /^```/ { inside = !inside; runs = inside && section == heading && $0 == "```sh" && (++count == wanted || !wanted); next }
        !inside && sub(/^#+ /, "") { section = $0 }
        runs' "$repository/docs/how-to/$2.md")
    [ -n "$commands" ] || fail "docs/how-to/$2.md has no commands under \"$3\""
    run_commands "$1" "$commands"
}

# has_members COUNT COMMAND...: whether the node sees that many live members. The command runs a program beside the node.
has_members() {
    [ "$("${@:2}" peerbuild status --format json | jq '[.members[] | select(.state == "alive")] | length')" = "$1" ]
}
