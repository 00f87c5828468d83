//! Requests of Docker's API that are changed or minded on their way to the engine.

/// What a request is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A container is to be made; the body says how.
    Create,
    /// Images come to this machine.
    Bring,
    /// Starts this container, or attaches to it, for which podman already creates its process.
    Start(String),
    /// Restarts this container.
    Restart(String),
    /// Reads the log of this container.
    Logs(String),
    /// Lists or inspects containers.
    Describe,
    /// Connects a container to a network.
    Connect,
    /// Proa's extension: runs a `docker` command line for the client.
    Command,
    /// Anything else.
    Other,
}

/// The head of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// What it is about.
    pub kind: Request,
    /// The length of its body, where it says one.
    pub body_bytes: Option<usize>,
    method: String,
    target: String,
    /// Each with its name as it was written.
    fields: Vec<(String, Vec<u8>)>,
}

impl Head {
    /// Reads the bytes up to the empty line; `None` if they are no request.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let mut fields = [httparse::EMPTY_HEADER; 100];
        let mut request = httparse::Request::new(&mut fields);
        if !request.parse(bytes).ok()?.is_complete() {
            return None;
        }
        let (method, target) = (request.method?, request.path?);
        let fields: Vec<(String, Vec<u8>)> =
            request.headers.iter().map(|field| (field.name.to_owned(), field.value.to_vec())).collect();
        let mut body_bytes = None;
        for (_, value) in fields.iter().filter(|(name, _)| name.eq_ignore_ascii_case("content-length")) {
            // Source: RFC 9112, section 6.3: an invalid or conflicting length is an error.
            let length: usize = std::str::from_utf8(value).ok()?.parse().ok()?;
            if value.starts_with(b"+") || *body_bytes.get_or_insert(length) != length {
                return None;
            }
        }
        Some(Self {
            kind: kind(method, target.split('?').next().unwrap_or_default()),
            body_bytes,
            method: method.to_owned(),
            target: target.to_owned(),
            fields,
        })
    }

    /// Whether a header has this value, ignoring case.
    pub fn has(&self, name: &str, value: &str) -> bool {
        let is_same = |field: &(String, Vec<u8>)| {
            field.0.eq_ignore_ascii_case(name) && field.1.eq_ignore_ascii_case(value.as_bytes())
        };
        self.fields.iter().any(is_same)
    }

    /// A query parameter, not percent-decoded.
    pub fn query(&self, name: &str) -> Option<&str> {
        self.target.split_once('?')?.1.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    /// Whether a boolean query parameter is true.
    pub fn is_on(&self, name: &str) -> bool {
        self.query(name)
            .is_some_and(|value| !["", "0", "no", "false", "none"].contains(&&*value.to_lowercase()))
    }

    /// The head for the engine, with the new length of a body that was changed.
    ///
    /// A connection carries one request, unless it becomes something else with it
    /// (`Upgrade:`): so nobody need know where the next one begins.
    pub fn render(&self, body_bytes: Option<usize>) -> Vec<u8> {
        let is = |name: &str, other: &str| name.eq_ignore_ascii_case(other);
        let becomes_other = self.fields.iter().any(|(name, _)| is(name, "upgrade"));
        let mut bytes = format!("{} {} HTTP/1.1\r\n", self.method, self.target).into_bytes();
        let framing = ["content-length", "transfer-encoding", "expect"];
        for (name, value) in &self.fields {
            let is_replaced = (is(name, "connection") && !becomes_other)
                || (framing.iter().any(|other| is(name, other)) && body_bytes.is_some());
            if !is_replaced {
                bytes.extend([name.as_bytes(), b": ", value, b"\r\n"].concat());
            }
        }
        if !becomes_other {
            bytes.extend(b"Connection: close\r\n");
        }
        if let Some(length) = body_bytes {
            bytes.extend(format!("Content-Length: {length}\r\n").into_bytes());
        }
        bytes.extend(b"\r\n");
        bytes
    }
}

/// Tells by method and path; the path may begin with a version (`/v1.24/containers/create`).
fn kind(method: &str, path: &str) -> Request {
    let path = path.trim_start_matches('/');
    let is_version =
        |part: &str| part.starts_with('v') && part[1..].starts_with(|c: char| c.is_ascii_digit());
    let path = match path.split_once('/') {
        Some((version, rest)) if is_version(version) => rest,
        _ => path,
    };
    match (method, path.trim_end_matches('/').split('/').collect::<Vec<_>>().as_slice()) {
        ("POST", ["containers", "create"]) => Request::Create,
        ("POST", ["images", "create" | "load"] | ["build" | "commit"]) => Request::Bring,
        ("POST", ["containers", name, "start" | "attach"]) => Request::Start((*name).to_owned()),
        ("POST", ["containers", name, "restart"]) => Request::Restart((*name).to_owned()),
        ("GET", ["containers", name, "logs"]) => Request::Logs((*name).to_owned()),
        ("GET", ["containers", "json"] | ["containers", _, "json"]) => Request::Describe,
        ("POST", ["networks", _, "connect"]) => Request::Connect,
        ("POST", ["proa", "command"]) => Request::Command,
        _ => Request::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_known_by_its_path() {
        #[rustfmt::skip]
        let cases = [
            ("POST", "/containers/create",       Request::Create),
            ("POST", "/v1.24/containers/create", Request::Create),
            ("POST", "/v1.24/images/create",     Request::Bring),
            ("GET",  "/v1.24/containers/json",   Request::Describe),
            ("POST", "/volumes/create",          Request::Other),
            ("POST", "/containers/create/start", Request::Start("create".into())),
        ];
        for (method, path, want) in cases {
            assert_eq!(kind(method, path), want, "{path}");
        }
    }

    #[test]
    fn a_head_says_that_it_is_the_last() {
        #[rustfmt::skip]
        let cases = [
            ("GET /info HTTP/1.1\r\nHost: x\r\n\r\n", None,
             "GET /info HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"),
            ("POST /containers/create?name=a HTTP/1.1\r\nContent-length: 2\r\nConnection: keep-alive\r\n\r\n", Some(9),
             "POST /containers/create?name=a HTTP/1.1\r\nConnection: close\r\nContent-Length: 9\r\n\r\n"),
            ("POST /exec/1/start HTTP/1.1\r\nUpgrade: tcp\r\nConnection: Upgrade\r\n\r\n", None,
             "POST /exec/1/start HTTP/1.1\r\nUpgrade: tcp\r\nConnection: Upgrade\r\n\r\n"),
        ];
        for (text, length, want) in cases {
            let head = Head::read(text.as_bytes()).expect(text);
            assert_eq!(String::from_utf8_lossy(&head.render(length)), want);
        }
        assert_eq!(Head::read(b"no request\r\n\r\n"), None);
        let create = Head::read(cases[1].0.as_bytes()).expect("a request");
        assert_eq!((create.kind, create.body_bytes), (Request::Create, Some(2)));
    }

    #[test]
    fn an_invalid_content_length_is_refused() {
        for length in ["", "2м", "-1", "+2", "99999999999999999999", "2\r\nContent-Length: 3"] {
            let text = format!("POST /build HTTP/1.1\r\nContent-Length: {length}\r\n\r\n");
            assert_eq!(Head::read(text.as_bytes()), None, "{length}");
        }
    }
}
