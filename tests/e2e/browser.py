"""Debian's Chromium, used as a person does: by labels and link texts, with mouse and keyboard."""
import base64
import collections
import http.client
import json

from .programs import TIMEOUT_S, Failure, eventually

DRIVER_PORT = 9515
HEIGHT = 900
ARGUMENTS = ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage",
             "--hide-scrollbars", "--disable-background-networking", "--disable-component-update",
             "--disable-features=BackForwardCache"]

Screen = collections.namedtuple("Screen", "width theme")
DESKTOP, TABLET, PHONE = Screen(1400, "light"), Screen(1000, "light"), Screen(390, "dark")
SCREENS = [Screen(one.width, theme) for one in (DESKTOP, TABLET, PHONE) for theme in ("light", "dark")]

# The first visible element whose text, or else whose beginning, is the wanted one.
FIND = """(selector, text) => {
    const words = element => element.textContent.replace(/\\s+/g, " ").trim();
    const all = [...document.querySelectorAll(selector)].filter(one => one.checkVisibility());
    const found = all.find(one => words(one) == text)
        ?? all.find(one => words(one).startsWith(text));
    if (!found) throw `no "${text}" among: ${all.map(words).slice(0, 60).join(" | ")}`;
    return found.control ?? found;
}"""
MIDDLE = """element => {
    element.scrollIntoView({block: "center"});
    const box = element.getClientRects()[0];
    return {x: box.x + box.width / 2, y: box.y + box.height / 2};
}"""


class Browser:
    """One window. Input goes through the DevTools protocol, because chromedriver's own clicks need
    the page's scripts to be allowed."""

    def __init__(self, lab, **environment):
        lab.start("chromedriver", "chromedriver", f"--port={DRIVER_PORT}", **environment)
        self.session = ""
        eventually("chromedriver", lambda: self.ask("GET", "/status")["ready"])
        options = {"args": [*ARGUMENTS, f"--user-data-dir={lab.folder}/profile"]}
        wanted = {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"}}
        opened = self.ask("POST", "/session", {"capabilities": {"alwaysMatch": wanted}})
        self.session = f"/session/{opened['sessionId']}"
        self.devtools("Browser.setDownloadBehavior", behavior="deny")
        self.show_on(DESKTOP)

    def ask(self, method, path, body=None):
        connection = http.client.HTTPConnection("127.0.0.1", DRIVER_PORT, timeout=TIMEOUT_S)
        connection.request(method, self.session + path, body and json.dumps(body))
        response = connection.getresponse()
        value = json.load(response)["value"]
        connection.close()
        if response.status != 200:
            raise Failure(f"{path}: {value['message']}")
        return value

    def devtools(self, command, **parameters):
        return self.ask("POST", "/goog/cdp/execute", {"cmd": command, "params": parameters})

    def evaluate(self, expression):
        answer = self.devtools("Runtime.evaluate", expression=expression, returnByValue=True,
                               awaitPromise=True)
        if "exceptionDetails" in answer:
            error = answer["exceptionDetails"]["exception"]
            raise Failure(f"{self.address()}: {error.get('description') or error['value']}")
        return answer["result"].get("value")

    def call(self, function, *arguments):
        return self.evaluate(f"({function})(...{json.dumps(arguments)})")

    # What it shows.

    def show_on(self, screen):
        self.screen = screen
        self.devtools("Emulation.setDeviceMetricsOverride", width=screen.width, height=HEIGHT,
                      deviceScaleFactor=1, mobile=False)
        self.devtools("Emulation.setEmulatedMedia",
                      features=[{"name": "prefers-color-scheme", "value": screen.theme}])

    def allow_scripts(self, are_allowed):
        self.devtools("Emulation.setScriptExecutionDisabled", value=not are_allowed)

    def address(self):
        return self.ask("GET", "/url")

    def status(self):
        """The HTTP status of the page."""
        return self.evaluate("performance.getEntriesByType('navigation')[0].responseStatus")

    def text(self, selector="main"):
        """What is visible, with single spaces."""
        shown = self.call("selector => document.querySelector(selector).innerText", selector)
        return " ".join(shown.split())

    def complaints(self):
        """New entries of its console, such as requests that the page's policy has blocked."""
        return [entry["message"] for entry in self.ask("POST", "/se/log", {"type": "browser"})]

    def picture(self, path, height_max=None):
        """Save the whole page as PNG."""
        height = self.evaluate("scrollTo(0, 0), document.documentElement.scrollHeight")
        clip = {"x": 0, "y": 0, "width": self.screen.width, "scale": 1,
                "height": min(height, height_max or height)}
        taken = self.devtools("Page.captureScreenshot", clip=clip, captureBeyondViewport=True,
                              optimizeForSpeed=True)
        path.write_bytes(base64.b64decode(taken["data"]))

    # What a person does.

    def go(self, url):
        self.ask("POST", "/url", {"url": url})

    def on(self, selector, text, function):
        """Call a function with the element that has this text, or with the field of that label."""
        return self.evaluate(f"({function})(({FIND})(...{json.dumps([selector, text])}))")

    def click(self, text, selector="a, button, summary"):
        middle = self.on(selector, text, MIDDLE)
        for kind in ("mousePressed", "mouseReleased"):
            self.devtools("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1,
                          **middle)

    def follow(self, text, selector="a, button"):
        """Click, and wait for the next page."""
        self.leave(lambda: self.click(text, selector))

    def leave(self, action):
        self.evaluate("window.isOld = true")
        action()
        is_loaded = "!window.isOld && document.readyState == 'complete'"
        eventually(f"the page after {self.address()}", lambda: self.evaluate(is_loaded), 0.05)

    def fill(self, label, text):
        self.on("label", label, "field => { field.focus(); field.select(); }")
        self.devtools("Input.insertText", text=text)

    def press(self, key):
        code, text = {"Tab": (9, ""), "Enter": (13, "\r")}[key]
        for kind in ("keyDown", "keyUp"):
            self.devtools("Input.dispatchKeyEvent", type=kind, key=key, code=key, text=text,
                          windowsVirtualKeyCode=code)

    def clipboard(self):
        self.devtools("Browser.grantPermissions",
                      permissions=["clipboardReadWrite", "clipboardSanitizedWrite"])
        return self.evaluate("navigator.clipboard.readText()")
