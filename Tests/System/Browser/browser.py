"""Drives Debian's headless Chromium through the DevTools protocol over a pipe."""

import base64
import fcntl
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time

# The timeout in seconds for one response or one condition. It is long because the machine may be overloaded.
TIMEOUT = 90


class Browser:
    """A browser with one tab. `errors` collects the page's exceptions and Content Security Policy violations."""

    def __init__(self, *hosts):
        self.directory = tempfile.mkdtemp(prefix="peerbuild-browser-")
        theirs_in, self.writer = os.pipe()
        self.reader, theirs_out = os.pipe()

        def pass_pipes():
            for number, pipe in enumerate([fcntl.fcntl(end, fcntl.F_DUPFD, 10) for end in (theirs_in, theirs_out)], 3):
                os.dup2(pipe, number)

        # Chromium's sandbox does not work as root. DNS is disabled so that the browser only connects to `hosts`.
        allowed = ", ".join(f"EXCLUDE {host}" for host in hosts or ["127.0.0.1"])
        self.process = subprocess.Popen(
            ["chromium", "--headless", "--no-sandbox", "--disable-gpu", "--remote-debugging-pipe", "--no-first-run",
             "--disable-background-networking", "--disable-component-update", "--disable-dev-shm-usage", "--no-proxy-server",
             f"--host-resolver-rules=MAP * ~NOTFOUND, {allowed}", "--hide-scrollbars",
             f"--user-data-dir={self.directory}", "about:blank"],
            preexec_fn=pass_pipes, close_fds=False, start_new_session=True, stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env={**os.environ, "HOME": self.directory})
        os.close(theirs_in)
        os.close(theirs_out)
        self.unread, self.count, self.session, self.errors, self.traced = bytearray(), 0, None, [], []
        self.failed_request = None

    def __enter__(self):
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        self.session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        self.call("Runtime.enable")
        self.call("Log.enable")
        self.look(1400, 900, "light")
        return self

    def __exit__(self, kind, *_):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)
        if self.errors:
            raise SystemExit(f"the page has errors: {self.errors[:3]}")

    def receive(self):
        while b"\0" not in self.unread:
            piece = select.select([self.reader], [], [], TIMEOUT)[0] and os.read(self.reader, 1 << 20)
            if not piece:
                raise SystemExit("Chromium exited or does not respond")
            self.unread += piece
        text, _, self.unread = self.unread.partition(b"\0")
        message = json.loads(text)
        method, details = message.get("method"), message.get("params")
        if method == "Runtime.exceptionThrown":
            self.errors.append(details["exceptionDetails"].get("exception", {}).get("description"))
        elif method == "Log.entryAdded" and details["entry"]["source"] == "security":
            self.errors.append(details["entry"]["text"])
        elif method == "Log.entryAdded":
            self.failed_request = details["entry"]["text"]
        elif method == "Tracing.dataCollected":
            self.traced += details["value"]
        return message

    def call(self, method, **parameters):
        self.count += 1
        request = {"id": self.count, "method": method, "params": parameters}
        if self.session:
            request["sessionId"] = self.session
        os.write(self.writer, json.dumps(request).encode() + b"\0")
        while (message := self.receive()).get("id") != self.count:
            pass
        if "error" in message:
            raise RuntimeError(f"{method}: {message['error']}")
        return message["result"]

    def open(self, url):
        """Loads the page from scratch, with up to ten attempts."""
        # Chromium aborts its requests, even those to loopback, whenever a network interface is added or removed.
        for _ in range(10):
            self.call("Page.navigate", url="about:blank")
            self.call("Page.navigate", url=url)
            self.until(lambda: self.value("location.href != 'about:blank' && document.readyState == 'complete'"), "loaded")
            if self.value("document.getElementById('link').textContent"):
                return
            print(f"reloading after {self.failed_request}", file=sys.stderr)

    def value(self, expression):
        """Evaluates a JavaScript expression. Returns None if it throws or the page is still loading."""
        try:
            answer = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        except RuntimeError:
            return None
        return None if "exceptionDetails" in answer else answer["result"].get("value")

    def until(self, condition, what):
        deadline = time.monotonic() + TIMEOUT
        while not (value := condition()):
            if time.monotonic() > deadline or self.errors:
                raise SystemExit(f"the page never had {what}:\n{self.value('document.body.innerText')}")
            time.sleep(0.05)
        return value

    @staticmethod
    def element(selector, text):
        return (f"[...document.querySelectorAll({json.dumps(selector)})]"
                f".find(e => e.checkVisibility() && e.textContent.includes({json.dumps(text)}))")

    def see(self, selector, text=""):
        """Waits for a visible element that matches `selector` and contains `text`."""
        self.until(lambda: self.value(f"Boolean({self.element(selector, text)})"), f"{selector} with {text!r}")

    def click(self, selector, text=""):
        self.until(lambda: self.value(f"({self.element(selector, text)}.click(), true)"), f"{selector} with {text!r}")

    def texts(self, selector):
        return self.value(f"[...document.querySelectorAll({json.dumps(selector)})].map(e => e.textContent)")

    def enter(self, selector, text):
        """Sets the value of an input or a select element."""
        self.value(f"Object.assign(document.querySelector({json.dumps(selector)}), {{value: {json.dumps(text)}}})"
                   ".dispatchEvent(new Event('input', {bubbles: true}))")

    def look(self, width, height, scheme):
        self.width = width
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 600)
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def screenshot(self, path):
        if self.value("document.documentElement.scrollWidth") > self.width:
            self.errors.append(f"{path}: the page is wider than its screen")
        with open(path, "wb") as file:
            file.write(base64.b64decode(self.call("Page.captureScreenshot")["data"]))

    def trace(self, seconds):
        """Records a performance trace for `seconds` and returns its events."""
        self.traced = []
        self.call("Tracing.start", traceConfig={"includedCategories": ["devtools.timeline", "v8.execute", "toplevel"]})
        time.sleep(seconds)
        self.call("Tracing.end")
        while self.receive().get("method") != "Tracing.tracingComplete":
            pass
        return self.traced
