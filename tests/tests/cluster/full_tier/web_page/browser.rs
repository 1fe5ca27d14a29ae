//! A headless Chromium that a test drives with a mouse and a keyboard, through its DevTools protocol on a pipe.

use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use weft_tests::program::{end, has_ended};

const PATIENCE: Duration = Duration::from_secs(120);
/// Names a directory for pictures of the page. Without it none are taken.
const SCREENSHOTS: &str = "WEFT_SCREENSHOTS";

pub struct Browser {
    process: Child,
    commands: ChildStdin,
    messages: Receiver<Value>,
    session: Option<Value>,
    last_id: u64,
}

impl Browser {
    pub fn start(files: &Path) -> Self {
        // It takes commands on descriptor 3, and answers on 4.
        let mut process = Command::new("sh")
            .args(["-c", "exec chromium \"$@\" 3<&0 4>&1 < /dev/null > /dev/null 2>&1", "sh"])
            .args(["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"])
            .args(["--disable-background-networking", "--remote-debugging-pipe"])
            .arg(format!("--user-data-dir={}", files.join("browser").display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (commands, output) = (process.stdin.take().unwrap(), BufReader::new(process.stdout.take().unwrap()));
        let (sender, messages) = channel();
        std::thread::spawn(move || {
            output
                .split(0)
                .map_while(Result::ok)
                .try_for_each(|text| sender.send(serde_json::from_slice(&text).unwrap()))
        });
        let mut browser = Self { process, commands, messages, session: None, last_id: 0 };
        let tab = browser.call("Target.createTarget", &json!({ "url": "about:blank" }));
        let attached = browser.call("Target.attachToTarget", &json!({ "targetId": tab["targetId"], "flatten": true }));
        browser.session = Some(attached["sessionId"].clone());
        browser.call("Runtime.enable", &json!({}));
        browser.call("Page.enable", &json!({}));
        browser.resize(1280, 800);
        browser
    }

    /// It also fails when the page has thrown an exception or opened a dialog since the last call.
    fn call(&mut self, method: &str, parameters: &Value) -> Value {
        self.last_id += 1;
        let mut command = json!({ "id": self.last_id, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            command["sessionId"] = session.clone();
        }
        self.commands.write_all(format!("{command}\0").as_bytes()).unwrap();
        loop {
            let mut message = self.messages.recv_timeout(PATIENCE).unwrap_or_else(|why| panic!("{method}: {why}"));
            let is_fault = ["Runtime.exceptionThrown", "Page.javascriptDialogOpening"].map(Some);
            assert!(!is_fault.contains(&message["method"].as_str()), "{message}");
            if message["id"] == self.last_id {
                assert!(message["error"].is_null(), "{command}: {message}");
                return message["result"].take();
            }
        }
    }

    pub fn resize(&mut self, width: u32, height: u32) {
        let screen = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", &screen);
    }

    /// As a bookmark does: nothing of the page before it is left.
    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", &json!({ "url": "about:blank" }));
        self.call("Page.navigate", &json!({ "url": url }));
        self.wait_for("document.querySelector('main')?.hidden === false");
    }

    pub fn value(&mut self, expression: &str) -> Value {
        let mut reply = self.call("Runtime.evaluate", &json!({ "expression": expression, "returnByValue": true }));
        assert!(reply["exceptionDetails"].is_null(), "{expression}: {reply}");
        reply["result"]["value"].take()
    }

    /// What is visible of the element.
    pub fn text(&mut self, selector: &str) -> String {
        let text = self.value(&format!("document.querySelector({})?.innerText ?? ''", json!(selector)));
        text.as_str().unwrap().to_owned()
    }

    pub fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let began = Instant::now();
        while !holds(self) {
            assert!(began.elapsed() < PATIENCE, "waited for {what}, and the page says:\n{:.3000}", self.text("body"));
            std::thread::sleep(Duration::from_millis(200));
        }
    }

    pub fn wait_for(&mut self, expression: &str) {
        self.wait_until(expression, |browser| browser.value(expression) == true);
    }

    pub fn wait_for_text(&mut self, selector: &str, text: &str) {
        self.wait_until(text, |browser| browser.text(selector).contains(text));
    }

    /// With the mouse, on the visible element of this selector that has this text.
    pub fn click(&mut self, selector: &str, text: &str) {
        let place = self.value(&format!(
            "{{ const found = [...document.querySelectorAll({})].find((one) => one.checkVisibility() && one.textContent === {});
                found.scrollIntoView({{ block: 'center' }});
                const box = found.getBoundingClientRect();
                [box.x + box.width / 2, box.y + box.height / 2] }}",
            json!(selector),
            json!(text)
        ));
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({ "type": kind, "x": place[0], "y": place[1], "button": "left", "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", &event);
        }
    }

    /// Key by key, into what has the focus.
    pub fn types(&mut self, text: &str) {
        for key in text.chars() {
            self.call("Input.dispatchKeyEvent", &json!({ "type": "char", "text": key }));
        }
    }

    pub fn screenshot(&mut self, name: &str) {
        let Some(directory) = std::env::var_os(SCREENSHOTS) else { return };
        let picture = self.call("Page.captureScreenshot", &json!({}));
        let file = std::fs::File::create(Path::new(&directory).join(format!("{name}.png"))).unwrap();
        let mut decoder = Command::new("base64").arg("-d").stdin(Stdio::piped()).stdout(file).spawn().unwrap();
        decoder.stdin.take().unwrap().write_all(picture["data"].as_str().unwrap().as_bytes()).unwrap();
        assert!(decoder.wait().unwrap().success());
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Asked to close, it also ends its renderers. It may be gone already.
        let _ = self.commands.write_all(b"{\"id\":0,\"method\":\"Browser.close\"}\0");
        if !has_ended(&mut self.process, Duration::from_secs(20)) {
            end(&mut self.process);
        }
    }
}
