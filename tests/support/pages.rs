//! A visitor without a browser, who keeps cookies, follows redirects and sends forms.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use super::SOON;
use super::node::Node;

#[derive(Clone)]
pub struct Visitor {
    server: SocketAddr,
    base: String,
    cookies: BTreeMap<String, String>,
}

#[derive(Debug)]
pub struct Page {
    pub status: u16,
    pub path: String,
    pub html: String,
}

/// Whether a page has a script other than ours.
pub fn has_foreign_script(html: &str) -> bool {
    html.replace("<script defer src=\"/page.js?", "").contains("<script")
}

fn encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

fn unescape(text: &str) -> String {
    text.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
}

fn attribute(tag: &str, name: &str) -> Option<String> {
    let tag = tag.split('>').next()?;
    Some(unescape(tag.split_once(&format!(" {name}=\""))?.1.split('"').next()?))
}

impl Page {
    /// The text of the main part, with single spaces.
    pub fn text(&self) -> String {
        let main = self.html.split_once("<main").map_or("", |(_, main)| main);
        let pieces = main.split('<').filter_map(|piece| Some(piece.split_once('>')?.1));
        unescape(&Vec::from_iter(pieces.flat_map(str::split_whitespace)).join(" "))
    }

    #[track_caller]
    pub fn says(&self, words: &str) -> &Self {
        assert!(self.text().contains(words), "{} lacks {words:?}:\n{}", self.path, self.text());
        self
    }

    #[track_caller]
    pub fn lacks(&self, words: &str) -> &Self {
        assert!(!self.text().contains(words), "{} has {words:?}:\n{}", self.path, self.text());
        self
    }

    /// The target of the first link whose text begins with `words`.
    #[track_caller]
    pub fn link(&self, words: &str) -> String {
        let is_it = |tag: &&str| tag.split_once('>').is_some_and(|it| it.1.starts_with(words));
        let tag = self.html.split("<a").find(is_it);
        attribute(tag.unwrap_or_else(|| panic!("no link {words}:\n{}", self.text())), "href")
            .unwrap()
    }

    /// The action and the body of the first form with this button, with the `typed` fields.
    #[track_caller]
    pub fn form(&self, button: &str, typed: &[(&str, &str)]) -> (String, String) {
        let is_it = |tag: &&str| tag.split_once('>').is_some_and(|it| it.1.starts_with(button));
        let forms = self.html.split("<form").skip(1).filter_map(|it| it.split("</form>").next());
        let found =
            forms.filter_map(|form| Some((form, form.split("<button").find(is_it)?))).next();
        let (form, button) =
            found.unwrap_or_else(|| panic!("no button {button}:\n{}", self.text()));
        let hidden = form.split("<input").filter(|tag| tag.starts_with(" type=\"hidden\""));
        let field = |tag| attribute(tag, "name").zip(attribute(tag, "value"));
        let typed = typed.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let fields = hidden.chain([button]).filter_map(field).chain(typed);
        let fields = fields.map(|(name, value)| {
            format!("{}={}", name.replace('+', "%2B").replace(' ', "+"), encode(&value))
        });
        (attribute(form, "action").unwrap(), Vec::from_iter(fields).join("&"))
    }
}

impl Visitor {
    /// A new operator with `role`, who is logged in to the console.
    pub fn operator(node: &Node, role: &str) -> Self {
        let added = node.json(&["operator", "add", &format!("the-{role}"), "--role", role]);
        let secret = added["link"].as_str().unwrap().rsplit('/').next().unwrap();
        let mut visitor = Self::at(node.console(), "");
        assert_eq!(visitor.get(&format!("/login/{secret}")).status, 200);
        visitor
    }

    pub fn customer(node: &Node, id: &str) -> Self {
        Self::at(node.http(), node.json(&["customer", "link", id])["link"].as_str().unwrap())
    }

    pub fn at(server: SocketAddr, base: &str) -> Self {
        Self { server, base: base.to_owned(), cookies: BTreeMap::new() }
    }

    /// Open a page below the visitor's base.
    pub fn get(&mut self, path: &str) -> Page {
        self.request(&format!("{}{path}", self.base), None)
    }

    /// Search with one field.
    pub fn search(&mut self, path: &str, field: &str, text: &str) -> Page {
        self.get(&format!("{path}?{field}={}", encode(text)))
    }

    #[track_caller]
    pub fn follow(&mut self, page: &Page, link: &str) -> Page {
        self.request(&page.link(link), None)
    }

    pub fn post(&mut self, (action, body): &(String, String)) -> Page {
        self.request(action, Some(body))
    }

    /// Open the page at `path`, fill in its form, and press `button`.
    #[track_caller]
    pub fn press(&mut self, path: &str, button: &str, typed: &[(&str, &str)]) -> Page {
        let form = self.get(path).form(button, typed);
        self.post(&form)
    }

    fn request(&mut self, path: &str, form: Option<&str>) -> Page {
        let mut stream = TcpStream::connect(self.server).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        let cookies = self.cookies.iter().map(|(name, value)| format!("{name}={value}"));
        let (method, body) = form.map_or(("GET", ""), |body| ("POST", body));
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\nAccept: text/html\r\n\
             Cookie: {}\r\nContent-Type: application/x-www-form-urlencoded\r\n\
             Content-Length: {}\r\n\r\n{body}",
            self.server,
            Vec::from_iter(cookies).join("; "),
            body.len()
        )
        .unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, html) = answer.split_once("\r\n\r\n").unwrap();
        let values = |name| head.lines().filter_map(move |line| line.strip_prefix(name));
        for cookie in values("set-cookie: ") {
            let (name, value) = cookie.split(';').next().unwrap().split_once('=').unwrap();
            self.cookies.insert(name.to_owned(), value.to_owned());
        }
        match values("location: ").next() {
            Some(next) => self.request(next, None),
            None => {
                let status = head[9..12].parse().unwrap();
                Page { status, path: path.to_owned(), html: html.to_owned() }
            }
        }
    }
}
