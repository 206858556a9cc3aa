"""Runs the browser checks of DashboardTests. Usage: watch_step.py LINK MARK

LINK is the dashboard URL of a build. One of its steps is queued behind `sleep MARK1` and then runs `sleep MARK2`.
"""

import glob
import json
import os
import signal
import sys

from browser import Browser

link, mark = sys.argv[1:]


def end_sleep(number):
    for path in glob.glob("/proc/[0-9]*/cmdline"):
        try:
            with open(path) as file:
                if file.read() == f"sleep\0{mark}{number}\0":
                    os.kill(int(path.split("/")[2]), signal.SIGKILL)
                    return True
        except OSError:
            pass
    return False


def read(path):
    with open(path) as file:
        return json.load(file)


with Browser() as page:
    page.open(link.split("#")[0] + "#cluster")
    page.see("#link", "live from b")
    page.see("#health", "b is cordoned")
    page.see("#health", "a is healthy and runs 1 step")
    page.click("#queue a", "RUN echo '<img>'")
    page.see(".vertex[data-state=queued][aria-current]", "queued at a")
    page.until(lambda: end_sleep(1), "the first step's process")
    page.see(".vertex[data-state=running]", "runs on a")
    page.see("#step pre", "<img> 42")
    page.see("#step .activity", "sleep")
    page.until(lambda: end_sleep(2), "the second step's process")
    page.see(".vertex[data-state=ran][data-critical]", "RUN echo")
    page.see("#step pre", "end")
    page.see("#step .reasons li")
    print("recorded", flush=True)

    # The test kills the coordinator now.
    page.until(lambda: page.value("import('./model.js').then(({model}) => !model.builds.size)"), "lost the coordinator")
    page.open(link)
    page.click(".vertex[data-state=ran]", "RUN echo")
    page.see("#step pre", "<img> 42")
    page.see("#step", "Why here")
    page.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=page.directory)
    page.click("button", "Chrome trace")
    trace = read(page.until(lambda: glob.glob(f"{page.directory}/*.trace.json"), "a trace to download")[0])
    assert any("RUN echo" in event["name"] and event["dur"] > 0 for event in trace["traceEvents"]), trace
    assert page.value("document.querySelectorAll('main img').length") == 0
