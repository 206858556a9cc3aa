#!/bin/bash
# Gitea 1.25.5 (conda-forge): an interrupted upload cannot be continued at the offset that its registry reports.
#
# One would guess: after status 204 with `Range: 0-999999`, the registry accepts the chunk that starts at 1000000.
# What happens: it answers 500, also to a second attempt. The range counts only complete chunks, while the upload's
# file also has the start of the interrupted one. Without the interruption, the same chunk is accepted.
# Why it matters: 500 invites a retry, so a client that trusts the status never finishes. It must begin a new upload.
# Source: the OCI distribution specification, "Pushing a blob in chunks", describes how an upload is continued.
set -euo pipefail
work=$(mktemp -d)
trap 'kill ${server:-} 2>/dev/null; wait; rm -rf "$work"' EXIT
micromamba create -q -y -p "$work/env" -c conda-forge gitea=1.25.5 >/dev/null
cd "$work"
cat >app.ini <<EOF
WORK_PATH = $work
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
PROTOCOL = http+unix
HTTP_ADDR = $work/socket
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
EOF
gitea=(env "HOME=$work" env/bin/gitea -c "$work/app.ini") password=$(od -An -N12 -tx1 /dev/urandom | tr -d ' ')
"${gitea[@]}" migrate >log
"${gitea[@]}" admin user create --username team --password "$password" --email team@example.com --must-change-password=false >log
"${gitea[@]}" web >log 2>&1 &
server=$!

api() { curl -s --unix-socket socket -u "team:$password" -o /dev/null "${@:2}" "http://localhost$1"; }
begin() { api /v2/team/app/blobs/uploads/ --retry 6 --retry-all-errors -X POST -w '%header{location}'; }
send() { # UPLOAD OFFSET [OPTION]...
    api "$1" -X PATCH -T chunk -H "Content-Range: $2-$(($2 + 999999))" -w '%{http_code}' "${@:3}"
}
head -c 1000000 /dev/urandom >chunk
upload=$(begin)
control="$(send "$upload" 0) $(send "$upload" 1000000)"
upload=$(begin)
send "$upload" 0 >/dev/null
send "$upload" 1000000 --limit-rate 200k --max-time 2 >/dev/null || true
sleep 1
status=$(api "$upload" -w '%{http_code} %header{range}')
resumed="$(send "$upload" 1000000 || true) $(send "$upload" 1000000 || true)"
echo "Two chunks: $control"
echo "Status after the second chunk timed out: $status; its file has $(find data -name "${upload##*/}" -printf %s) bytes"
echo "The second chunk again, twice: $resumed"
[[ $control == "202 202" && $status == "204 0-999999" && $resumed == "500 500" ]] || { echo "This has changed." && exit 1; }
echo "As found."
