//! The accept loop on real sockets.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::Response;
use hyper::body::Bytes;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::http::serve_http1;
use super::{Limits, Listener, Server};

const DEADLINE: Duration = Duration::from_secs(30);

/// A server that answers each request once it gets a permit.
struct Running {
    address: SocketAddr,
    requests: mpsc::UnboundedReceiver<()>,
    permits: Arc<Semaphore>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

async fn start(listener: impl FnOnce(TcpListener) -> Listener, shared: usize) -> Running {
    let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = tcp.local_addr().unwrap();
    let ((stop, stopped), (seen, requests)) = (oneshot::channel(), mpsc::unbounded_channel());
    let permits = Arc::new(Semaphore::new(0));
    let given = Arc::clone(&permits);
    let stopped = async move { stopped.await.unwrap_or(()) };
    let served =
        Server::new("test", Limits::of(shared)).serve(listener(tcp), stopped, move |socket, ticket| {
            let (seen, permits) = (seen.clone(), Arc::clone(&given));
            async move {
                let caller = ticket.authenticate(socket, None).await?;
                let answer = |_| async {
                    seen.send(()).unwrap();
                    permits.acquire().await.unwrap().forget();
                    Response::new(Full::new(Bytes::from("done")))
                };
                serve_http1(caller, &ticket, None, answer).await
            }
        });
    Running { address, requests, permits, stop, task: tokio::spawn(served) }
}

impl Running {
    /// Sends a request and waits until the handler has it.
    async fn request(&mut self) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.unwrap();
        timeout(DEADLINE, self.requests.recv()).await.unwrap().unwrap();
        stream
    }
}

async fn response(mut stream: TcpStream) -> String {
    let mut text = String::new();
    // An evicted connection may be reset.
    let _ = timeout(DEADLINE, stream.read_to_string(&mut text)).await.unwrap();
    text
}

#[tokio::test]
async fn a_stopping_server_answers_the_requests_under_way() {
    let mut server = start(Listener::from, 8).await;
    let stream = server.request().await;
    server.stop.send(()).unwrap();
    assert!(timeout(Duration::from_millis(400), &mut server.task).await.is_err(), "it waits for the request");
    server.permits.add_permits(1);
    assert!(response(stream).await.ends_with("done"));
    timeout(DEADLINE, server.task).await.unwrap().unwrap();
}

#[tokio::test]
async fn an_inherited_socket_keeps_queueing_for_the_next_process() {
    let mut kept = None;
    let inherit = |tcp: TcpListener| {
        let tcp = tcp.into_std().unwrap();
        kept = Some(tcp.try_clone().unwrap());
        Listener::inherit(tcp.into()).unwrap()
    };
    let server = start(inherit, 8).await;
    server.stop.send(()).unwrap();
    timeout(DEADLINE, server.task).await.unwrap().unwrap();
    timeout(DEADLINE, TcpStream::connect(server.address)).await.unwrap().unwrap();
    drop(kept);
}

#[tokio::test]
async fn a_new_connection_replaces_one_that_its_address_has_leaked() {
    let mut server = start(Listener::from, 2).await;
    let (oldest, leaked, newest) = (server.request().await, server.request().await, server.request().await);
    assert_eq!(response(leaked).await, "");
    server.permits.add_permits(2);
    assert!(response(oldest).await.ends_with("done"));
    assert!(response(newest).await.ends_with("done"));
}
