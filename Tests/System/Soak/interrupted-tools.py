"""The package server of interrupted-tools: interrupted-tools.py PORT DIRECTORY.

GET serves DIRECTORY. POST /NAME stores the body as DIRECTORY/state/NAME.N, where N counts from 1.
If state/hold exists, the next download of a large file removes it and stops halfway. It continues when state/resume
appears, and breaks off when state/cut does.
"""
import http.server
import itertools
import os
import sys
import time
from pathlib import Path

LARGE_BYTES = 1 << 20
os.chdir(sys.argv[2])
state = Path("state")


class Handler(http.server.SimpleHTTPRequestHandler):
    def end_headers(self):
        # pip caches only what the server allows.
        self.send_header("Cache-Control", "max-age=86400")
        super().end_headers()

    def copyfile(self, source, output):
        data = source.read()
        if len(data) >= LARGE_BYTES and (state / "hold").exists():
            (state / "hold").unlink()
            output.write(data[: len(data) // 2])
            data = data[len(data) // 2 :]
            while not (state / "resume").exists():
                if (state / "cut").exists():
                    return
                time.sleep(0.05)
        output.write(data)

    def do_POST(self):
        (state / "posted").write_bytes(self.rfile.read(int(self.headers["Content-Length"])))
        paths = (state / f"{Path(self.path).name}.{number}" for number in itertools.count(1))
        (state / "posted").rename(next(path for path in paths if not path.exists()))
        self.send_response(200)
        self.end_headers()


http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
