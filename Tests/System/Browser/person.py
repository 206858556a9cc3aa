"""What a person does with only a browser and buildx, for sign_in.py and for Tests/System/Platforms/dashboard.sh.

Usage: person.py OWN-LINK FOREIGN-LINK PROVIDER-HOST CONTEXT SCREENSHOT-DIRECTORY

dwho may read the scope shop and build in shop/main/dwho. OWN-LINK is that of a failed build in shop/main that has printed
"check links", and FOREIGN-LINK that of another team's build. `docker buildx` must work.
"""

import glob
import os
import subprocess
import sys
import urllib.parse

from browser import Browser
from provider import authenticate


def open_browser(link, provider_host):
    return Browser(urllib.parse.urlsplit(link).hostname, provider_host)


def visit(page, own, foreign, context, screenshots):
    downloads = os.path.expanduser("~/Downloads")
    page.call("Security.setIgnoreCertificateErrors", ignore=True)
    page.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=downloads)
    page.open(own)
    page.see("#access button", "Sign in")
    page.screenshot(f"{screenshots}/sign-in.png")
    page.click("#access button", "Sign in")
    authenticate(page, "dwho")
    page.see("#step pre", "check links")
    page.see("#why", "check links")
    page.see("#account", "dwho")
    assert page.value("location.href") == own
    page.screenshot(f"{screenshots}/failed-build.png")

    page.open(foreign)
    page.see("#build-head", "may be outside your scope")
    page.screenshot(f"{screenshots}/other-team.png")
    page.click("a.back")
    page.see("#statistics", "of the builds failed")
    assert not any(" in bank" in row for row in page.texts("#builds a")), page.texts("#builds a")
    page.see("#projects a")
    page.screenshot(f"{screenshots}/statistics.png")

    page.click("#account a", "Connect")
    page.click("#connect button", "Download a certificate")
    page.see("#connect", "the role build in the scope shop/main/dwho")
    page.screenshot(f"{screenshots}/connect.png")
    page.until(lambda: glob.glob(f"{downloads}/peerbuild-*.pem"), "a download")
    subprocess.run(["sh", "-ec", page.texts("#connect .command")[0] + f"; docker buildx build --output type=cacheonly {context}"], check=True)
    page.click("a.back")
    page.see("#builds a", "dwho in shop/main/dwho")


if __name__ == "__main__":
    with open_browser(sys.argv[1], sys.argv[3]) as browser:
        visit(browser, *sys.argv[1:3], *sys.argv[4:])
