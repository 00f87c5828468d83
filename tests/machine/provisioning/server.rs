//! An HTTP server with a table of responses, as a metadata service or the host of a provisioning file.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

pub struct Server {
    pub url: String,
    /// The required header and the body, by method and path.
    routes: Arc<Mutex<BTreeMap<String, (String, String)>>>,
}

impl Server {
    pub fn start(address: &str) -> Self {
        let listener = TcpListener::bind((address, 0)).unwrap();
        let server =
            Self { url: format!("http://{}", listener.local_addr().unwrap()), routes: Arc::default() };
        let routes = Arc::clone(&server.routes);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head = lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n");
                let (status, body) = match routes.lock().unwrap().get(head.split(" HTTP/").next().unwrap()) {
                    Some((header, body)) if head.contains(header) => (200, body.clone()),
                    Some(_) => (401, String::new()),
                    None => (404, String::new()),
                };
                let _ = write!(stream, "HTTP/1.0 {status} -\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            }
        });
        server
    }

    pub fn route(&self, request: &str, header: &str, body: &str) {
        self.routes.lock().unwrap().insert(request.into(), (header.into(), body.into()));
    }
}
