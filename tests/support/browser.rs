//! Debian's Chromium without a window, controlled through WebDriver.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use data_encoding::BASE64;
use serde_json::{Value, json};

use super::process::Process;
use super::{await_listening, eventually, free_address, scratch};

/// Timeout for a page on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The key of an element ID in a WebDriver response.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// A window size and color scheme.
#[derive(Debug, Clone, Copy)]
pub struct Screen {
    /// Width in pixels.
    pub width: u32,
    /// Whether the browser prefers dark pages.
    pub dark: bool,
}

/// A phone with dark pages and a desktop with light ones.
pub const SCREENS: &[Screen] =
    &[Screen { width: 390, dark: true }, Screen { width: 1280, dark: false }];

/// A browser with one window.
#[derive(Debug)]
pub struct Browser {
    driver: SocketAddr,
    session: String,
    _process: Process,
    _folder: tempfile::TempDir,
}

impl Browser {
    pub fn open(screen: Screen) -> Self {
        Self::with(screen, &json!({}))
    }

    /// A browser without JavaScript. It can only read, since the driver clicks through scripts.
    pub fn without_scripts(screen: Screen) -> Self {
        // 2 is never.
        Self::with(screen, &json!({ "profile.managed_default_content_settings.javascript": 2 }))
    }

    fn with(screen: Screen, preferences: &Value) -> Self {
        let is_named = std::thread::current().name().is_some_and(|test| test.contains("browser"));
        assert!(is_named, "put `browser` into the name of this test, for .config/nextest.toml");
        let (driver, folder) = (free_address(), scratch());
        let words = ["chromedriver".to_owned(), format!("--port={}", driver.port())];
        let process = Process::start(&words, &folder.path().join("browser.log"));
        await_listening(driver);
        let profile = folder.path().join("profile").display().to_string();
        let settings = json!({
            "args": [
                "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage",
                "--hide-scrollbars", format!("--user-data-dir={profile}"),
                // 0 is dark, 1 is light.
                format!("--blink-settings=preferredColorScheme={}", u32::from(!screen.dark)),
            ],
            "prefs": preferences,
            "mobileEmulation": {
                "deviceMetrics": { "width": screen.width, "height": 900, "pixelRatio": 1.0 }
            },
        });
        let asked = json!({ "capabilities": { "alwaysMatch": {
            "browserName": "chrome",
            "goog:loggingPrefs": { "browser": "ALL" },
            "goog:chromeOptions": settings,
        } } });
        let mut browser =
            Self { driver, session: String::new(), _process: process, _folder: folder };
        let opened = browser.call("POST", "/session", Some(&asked));
        browser.session = opened["sessionId"].as_str().unwrap().to_owned();
        browser
    }

    /// Use this time zone for the pages that are loaded from now on.
    pub fn set_time_zone(&self, zone: &str) {
        let command = "Emulation.setTimezoneOverride";
        self.ask("goog/cdp/execute", &json!({ "cmd": command, "params": { "timezoneId": zone } }));
    }

    /// Load a page.
    pub fn go(&self, url: &str) {
        self.ask("url", &json!({ "url": url }));
    }

    /// The address of the page.
    pub fn address(&self) -> String {
        self.get("url").as_str().unwrap().to_owned()
    }

    /// The title of the page.
    pub fn title(&self) -> String {
        self.get("title").as_str().unwrap().to_owned()
    }

    /// Wait for an element and return its visible text.
    pub fn text(&self, selector: &str) -> String {
        // The raw text of a reply is one click away.
        self.evaluate("document.querySelectorAll('.reply').forEach(one => one.open = true)");
        let mut text = None;
        // The page may change while it is read.
        eventually("a page that stays", TIMEOUT, || {
            let element = self.find(selector);
            let path = format!("/session/{}/element/{element}/text", self.session);
            let read = self.attempt("GET", &path, None).ok();
            text = read.and_then(|read| Some(read.as_str()?.to_owned()));
            text.is_some()
        });
        text.unwrap()
    }

    /// The number of elements that match the selector.
    pub fn count(&self, selector: &str) -> usize {
        let asked = json!({ "using": "css selector", "value": selector });
        self.ask("elements", &asked).as_array().unwrap().len()
    }

    /// A computed style of the first element that matches the selector.
    pub fn style(&self, selector: &str, property: &str) -> String {
        let element = self.find(selector);
        self.get(&format!("element/{element}/css/{property}")).as_str().unwrap().to_owned()
    }

    /// Click on an element and wait for the next page.
    pub fn click(&self, selector: &str) {
        let element = self.find(selector);
        self.ask(&format!("element/{element}/click"), &json!({}));
        let path = format!("/session/{}/element/{element}/name", self.session);
        eventually("the next page", TIMEOUT, || self.attempt("GET", &path, None).is_err());
    }

    /// Tab to the last link or button of the page whose text is `words`, or else to the first that
    /// begins with them. Press Enter, and wait for the next page.
    pub fn press_enter_on(&self, words: &str) {
        let key = |key: &str| {
            let keys = ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key }));
            self.ask(
                "actions",
                &json!({ "actions": [{ "type": "key", "id": "k", "actions": keys }] }),
            );
        };
        let has_focus = format!(
            "const all = [...document.querySelectorAll('a, button')], words = {words:?};
             const it = all.findLast(one => one.textContent == words)
                 ?? all.find(one => one.textContent.startsWith(words));
             if (!it) throw `no ${{words}} in ${{document.body.innerText}}`;
             return it == document.activeElement"
        );
        eventually(words, TIMEOUT, || {
            key("\u{e004}");
            self.evaluate(&has_focus) == true
        });
        self.evaluate("window.isOld = true");
        key("\u{e007}");
        let is_loaded = "return !window.isOld && document.readyState == 'complete'";
        eventually("the next page", TIMEOUT, || self.evaluate(is_loaded) == true);
    }

    /// Type into a field.
    pub fn fill(&self, selector: &str, text: &str) {
        let element = self.find(selector);
        self.ask(&format!("element/{element}/value"), &json!({ "text": text }));
    }

    /// Run a script in the page and return its result.
    pub fn evaluate(&self, script: &str) -> Value {
        self.ask("execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// New messages in the browser's console.
    pub fn complaints(&self) -> Vec<String> {
        let entries = self.ask("se/log", &json!({ "type": "browser" }));
        entries.as_array().unwrap().iter().map(Value::to_string).collect()
    }

    /// Save a screenshot.
    pub fn picture(&self, file: &Path) {
        let picture = self.get("screenshot");
        let picture = BASE64.decode(picture.as_str().unwrap().as_bytes()).unwrap();
        std::fs::write(file, picture).unwrap();
    }

    /// Wait for the first element that matches the selector.
    fn find(&self, selector: &str) -> String {
        let mut element = None;
        eventually(&format!("a page with {selector}"), TIMEOUT, || {
            let asked = json!({ "using": "css selector", "value": selector });
            let path = format!("/session/{}/element", self.session);
            let found = self.attempt("POST", &path, Some(&asked)).ok();
            element = found.and_then(|found| Some(found[ELEMENT].as_str()?.to_owned()));
            element.is_some()
        });
        element.unwrap()
    }

    fn get(&self, what: &str) -> Value {
        self.call("GET", &format!("/session/{}/{what}", self.session), None)
    }

    fn ask(&self, what: &str, body: &Value) -> Value {
        self.call("POST", &format!("/session/{}/{what}", self.session), Some(body))
    }

    fn call(&self, method: &str, path: &str, body: Option<&Value>) -> Value {
        let answer = self.attempt(method, path, body);
        answer.unwrap_or_else(|error| panic!("{method} {path}: {error}"))
    }

    fn attempt(&self, method: &str, path: &str, body: Option<&Value>) -> Result<Value, Value> {
        let mut stream = TcpStream::connect(self.driver).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let (driver, body) = (self.driver, body.map_or_else(String::new, Value::to_string));
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nHost: {driver}\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .unwrap();
        // The driver keeps connections open, so only the length shows the end.
        let mut answer = BufReader::new(stream);
        let (mut head, mut bytes) = (String::new(), 0);
        while !head.ends_with("\r\n\r\n") {
            let start = head.len();
            assert!(answer.read_line(&mut head).unwrap() > 0, "{method} {path}: {head}");
            if let Some(length) = head[start..].to_lowercase().strip_prefix("content-length:") {
                bytes = length.trim().parse().unwrap();
            }
        }
        let mut body = vec![0; bytes];
        answer.read_exact(&mut body).unwrap();
        let mut body: Value = serde_json::from_slice(&body).unwrap();
        let value = body["value"].take();
        if head.starts_with("HTTP/1.1 200") { Ok(value) } else { Err(value) }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Ending the session ends the browser's processes.
        let path = format!("/session/{}", self.session);
        if !std::thread::panicking() {
            self.call("DELETE", &path, None);
        } else if let Ok(mut stream) = TcpStream::connect(self.driver) {
            let _ = write!(stream, "DELETE {path} HTTP/1.1\r\nHost: {}\r\n\r\n", self.driver);
            let _ = stream.read(&mut [0; 64]);
        }
    }
}

/// Lists every text with a contrast below 4.5 (WCAG 2 AA).
const FAINT: &str = r"
    const numbers = colour => colour.match(/[\d.]+/g).map(Number);
    const light = ([r, g, b]) => [r, g, b].map(c => c / 255)
        .map(c => c <= 0.03928 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4)
        .reduce((sum, c, n) => sum + c * [0.2126, 0.7152, 0.0722][n], 0);
    const behind = element => {
        for (let e = element; e; e = e.parentElement) {
            const colour = numbers(getComputedStyle(e).backgroundColor);
            if (colour.length < 4 || colour[3] > 0) return colour;
        }
        return [255, 255, 255];
    };
    const faint = [];
    for (const element of document.body.querySelectorAll('*')) {
        const has_text = [...element.childNodes].some(n => n.nodeType == 3 && n.data.trim());
        if (!has_text) continue;
        const [a, b] = [light(numbers(getComputedStyle(element).color)), light(behind(element))];
        const contrast = (Math.max(a, b) + 0.05) / (Math.min(a, b) + 0.05);
        if (contrast < 4.5) faint.push(element.textContent.trim() + ': ' + contrast);
    }
    return faint;
";

/// Check what every page must fulfil.
pub fn inspect(browser: &Browser) {
    let place = browser.address();
    for once in ["main", "header", "footer", "h1", "html[lang]", "a.skip"] {
        assert_eq!(browser.count(once), 1, "{once} on {place}");
    }
    let foreign = "script:not([src^='/page.js'])";
    for never in [
        foreign,
        "img:not([alt])",
        "[style]",
        "input:not([id], [type=hidden], [aria-label], label *)",
    ] {
        assert_eq!(browser.count(never), 0, "{never} on {place}");
    }
    assert_eq!(browser.complaints(), Vec::<String>::new(), "{place}");
    let levels = "return [...document.querySelectorAll('h1,h2,h3')].map(h => +h.tagName[1])";
    let levels: Vec<u64> = serde_json::from_value(browser.evaluate(levels)).unwrap();
    assert_eq!(levels[0], 1, "{place}");
    assert!(levels.windows(2).all(|pair| pair[1] <= pair[0] + 1), "{place}: {levels:?}");
    let wider = "return document.documentElement.scrollWidth - innerWidth";
    assert!(browser.evaluate(wider).as_i64().unwrap() <= 0, "{place} is too wide");
    assert_eq!(browser.evaluate(FAINT), Value::Array(Vec::new()), "faint text on {place}");
    assert_eq!(browser.evaluate("return document.cookie"), "", "{place}");
}

/// Check the page with axe-core.
pub fn assert_accessible(browser: &Browser) {
    let cache = std::env::var("MXFLEET_TEST_CACHE").unwrap();
    let axe = std::fs::read_to_string(format!("{cache}/axe-core/axe.min.js")).unwrap();
    let run = "return axe.run({preload: false, rules: {'target-size': {enabled: true}}})
        .then(found => found.violations.map(rule => `${rule.id}: ${rule.nodes[0].html}`))";
    assert_eq!(browser.evaluate(&format!("{axe};\n{run}")), json!([]), "{}", browser.address());
}

/// Save a screenshot if `SITE_PICTURES` names a folder.
pub fn picture(browser: &Browser, screen: Screen, name: &str) {
    if let Some(folder) = std::env::var_os("SITE_PICTURES") {
        let tone = if screen.dark { "dark" } else { "light" };
        let file = format!("{name}-{}-{tone}.png", screen.width);
        browser.picture(&Path::new(&folder).join(file));
    }
}
