//! Headless Chromium, driven through WebDriver. Start it only in a network namespace without a route out.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::etcd::{free_url, wait_for};
use crate::prerequisites::missing;

/// One browser window.
pub struct Browser {
    driver: Child,
    url: String,
}

impl Browser {
    /// Starts it with a new profile in `directory`; `None` if it is not installed.
    pub fn start(directory: &Path) -> Option<Self> {
        let url = free_url();
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={}", url.rsplit(':').next().unwrap())).env("HOME", directory);
        let Ok(driver) = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn() else {
            let _ = missing("chromedriver (package chromium-driver)");
            return None;
        };
        let mut browser = Self { driver, url };
        wait_for("chromedriver", || browser.request("GET", "/status", &Value::Null));
        let flags = "--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking \
                     --disable-component-update --disable-sync --no-proxy-server --hide-scrollbars --disable-dev-shm-usage";
        let mut flags: Vec<String> = flags.split(' ').map(str::to_owned).collect();
        flags.push(format!("--user-data-dir={}", directory.join("profile").display()));
        let is_root = std::fs::metadata("/proc/self").unwrap().uid() == 0;
        flags.extend(is_root.then(|| "--no-sandbox".to_owned()));
        let options =
            json!({"goog:chromeOptions": {"args": flags}, "goog:loggingPrefs": {"browser": "SEVERE"}});
        let session = browser.post("/session", &json!({"capabilities": {"alwaysMatch": options}}));
        browser.url += &format!("/session/{}", session["sessionId"].as_str().unwrap());
        Some(browser)
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> Option<Value> {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "-m", "120", "-X", method, &format!("{}{path}", self.url)]);
        curl.args(body.is_object().then(|| ["--json".to_owned(), body.to_string()]).into_iter().flatten());
        Some(serde_json::from_slice::<Value>(&curl.output().ok()?.stdout).ok()?["value"].take())
    }

    /// Sends a WebDriver command.
    pub fn post(&self, path: &str, body: &Value) -> Value {
        let value = self.request("POST", path, body).unwrap();
        assert!(value.get("stacktrace").is_none(), "{body}: {}", value["message"]);
        value
    }

    /// Sends a DevTools command.
    pub fn devtools(&self, command: &str, parameters: &Value) -> Value {
        self.post("/goog/cdp/execute", &json!({"cmd": command, "params": parameters}))
    }

    /// The value of an expression or promise.
    pub fn evaluate(&self, expression: &str) -> Value {
        self.post("/execute/sync", &json!({"script": format!("return {expression}"), "args": []}))
    }

    /// Waits until the page shows a text.
    pub fn wait_for_text(&self, text: &str) {
        wait_for(&format!("{text:?} on the page"), || {
            self.evaluate("document.body.innerText").as_str()?.contains(text).then_some(())
        });
    }

    /// Presses keys. WebDriver has Tab at U+E004, Enter at U+E007 and Escape at U+E00C.
    pub fn press(&self, keys: &str) {
        let actions: Vec<Value> = keys
            .chars()
            .flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})))
            .collect();
        self.post("/actions", &json!({"actions": [{"type": "key", "id": "keyboard", "actions": actions}]}));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        self.request("DELETE", "", &Value::Null);
        let _ = self.driver.kill().and_then(|()| self.driver.wait());
    }
}
