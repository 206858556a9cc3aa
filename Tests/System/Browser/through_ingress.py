"""Opens the link of a scoped client for Tests/System/Platforms/dashboard.sh. Usage: through_ingress.py LINK SCREENSHOT-DIRECTORY"""

import sys
import urllib.parse

from browser import Browser

link, directory = sys.argv[1:]

with Browser(urllib.parse.urlsplit(link).hostname) as page:
    # The controller has its default certificate.
    page.call("Security.setIgnoreCertificateErrors", ignore=True)
    page.open(link.split("#")[0])
    page.see("#access", "peerbuild dashboard --url https://builds.example")
    page.screenshot(f"{directory}/without-link.png")

    page.open(link)
    page.see("#scope", "scope shop/main")
    page.click("#pages a", "Cluster")
    page.until(lambda: len(page.texts("#health .row")) == 3 and "connecting" not in page.texts("#health")[0], "three nodes")
    page.screenshot(f"{directory}/cluster.png")
    page.click("#pages a", "Builds")
    names = [f"shop ({target})" for target in ("load-test", "api", "docs", "release")]
    page.until(lambda: page.texts("#builds .chip") == names, "the builds of its scope")
    page.see("#builds a", "by alice in shop/main")
    page.see("#projects a", "shop (release)")
    page.screenshot(f"{directory}/builds.png")

    page.enter("#search", "bank")
    page.see("#builds", "No build matches")
    page.enter("#search", "alice")
    page.enter("#state", "failed")
    page.until(lambda: page.texts("#builds .chip") == ["shop (docs)"], "the failed build")
    page.screenshot(f"{directory}/search.png")

    page.enter("#state", "")
    page.click("#builds a", "shop (release)")
    page.click(".vertex", "compile api")
    page.see("#step pre", "compile api")
    page.screenshot(f"{directory}/build.png")
    page.click("a.back")
    page.look(390, 1400, "dark")
    page.see("#builds a")
    page.screenshot(f"{directory}/phone.png")
