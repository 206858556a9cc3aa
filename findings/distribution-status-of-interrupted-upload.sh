#!/bin/bash
# Distribution 2.8.2 (Debian 12): the status of an upload is available only as long as no request was interrupted.
#
# One would guess: a GET of the upload's URL returns the offset at which the client continues.
# What happens: the URL encodes the size that the upload had when the URL was issued. If an interrupted request has
# added bytes since, the GET answers 404 BLOB_UPLOAD_INVALID, although all the data is still stored.
# Why it matters: smaller chunks do not make a push to this version resumable. Distribution 3.1.1 answers 204.
# Source: the OCI distribution specification, "Pushing a blob in chunks", describes the request.
set -euo pipefail
tmp=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; wait; rm -rf "$tmp"' EXIT
cd "$tmp"
apt-get download -qq docker-registry=2.8.2+ds1-1 2>/dev/null
dpkg-deb -x ./*.deb package
echo "{version: 0.1, storage: {filesystem: {rootdirectory: $tmp/store}}, http: {net: unix, addr: $tmp/socket}}" >config.yml
package/usr/bin/docker-registry serve config.yml >log 2>&1 &

request() { curl -s --unix-socket socket -o body -H 'Content-Type: application/octet-stream' "$@"; }
head -c 1000000 /dev/urandom >chunk
url=$(request --retry 5 --retry-all-errors -X POST -w '%header{location}' http://localhost/v2/app/blobs/uploads/)
url=$(request -X PATCH -T chunk -H 'Content-Range: 0-999999' -w '%header{location}' "$url")
intact=$(request -w '%{http_code} %header{range}' "$url")
# The second chunk times out on a slow link.
request -X PATCH -T chunk -H 'Content-Range: 1000000-1999999' --limit-rate 200k --max-time 1 "$url" || true
sleep 1
status=$(request -w '%{http_code}' "$url") bytes=$(find store -name data -printf %s)
echo "Status after a whole chunk: $intact"
echo "Status after an interrupted chunk: $status $(cat body)"
echo "Bytes stored: $bytes"
[[ $intact == "204 0-999999" && $status == 404 && $bytes -gt 1000000 ]] || { echo "This has changed." && exit 1; }
echo "As found."
