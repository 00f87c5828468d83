//! `/v2/keys`: reads, writes and who waits.

use std::sync::Arc;
use std::time::Instant;

use http::{Method as Verb, Response, StatusCode};
use proa_etcd_api::EtcdError;
use proa_etcd_api::command::{
    Command, Requester, V2Event, V2Write, command::Op, v2_event::Action, v2_write::Kind,
};
use proa_etcd_api::v2::request::{self, Method, Wish};
use proa_etcd_api::v2::{V2Code, V2Error, json, path};
use proa_etcd_store::{Reply, v2 as store};
use prost::Message as _;
use tonic::body::Body;

use super::waiting::{self, Wanted};
use super::{Asked, V2, body, internal, now_ns, reply, users};
use crate::auth::audit;
use crate::grpc::Front;
use crate::metrics::SERVICE;

/// Answers a request for keys.
pub async fn answer(asked: Asked<'_>) -> Response<Body> {
    let method = match asked.method {
        Verb::GET => Method::Get,
        Verb::HEAD => Method::Head,
        Verb::PUT => Method::Put,
        Verb::POST => Method::Post,
        Verb::DELETE => Method::Delete,
        _ => return reply::wrong_method("HEAD,GET,PUT,POST,DELETE"),
    };
    let v2 = asked.v2;
    let mut response = match perform(asked, method).await {
        Ok(response) => response,
        Err(error) => reply::refusal(&error),
    };
    reply::tell_cluster(response.headers_mut(), v2);
    response
}

async fn perform(asked: Asked<'_>, method: Method) -> Result<Response<Body>, V2Error> {
    let Asked { front, v2, path: target, .. } = asked;
    let (head, body) = asked.request.into_parts();
    let form = body::form(&head.method, &head.headers, head.uri.query(), body).await?;
    let request = request::parse(method, &target[b"/v2/keys".len()..], &form, now_ns())?;
    let key = permitted(&request.path, &target);
    let is_in_bounds = front.auth.bounds().is_none_or(|bounds| match &request.wish {
        Wish::Write(write) => bounds.may_write_node(write),
        Wish::Get { .. } | Wish::Wait { .. } => bounds.may_read_node(&request.path),
    });
    let login =
        if is_in_bounds { users::login(front, v2, &head, &key, request.recursive).await } else { None };
    let Some(login) = login else {
        let action = if let Wish::Write(write) = &request.wish { describe(write) } else { ("v2 read", key) };
        users::log_refusal(front, &head.headers, &action);
        return Err(V2Error::of_request(V2Code::Unauthorized, "Insufficient credentials"));
    };
    let (name, begun) = (name(method), Instant::now());
    let answer = match request.wish {
        Wish::Wait { recursive, stream, since } => {
            let watch = store::Watch { path: request.path, recursive };
            return Box::pin(waiting::answer(front, v2, Wanted { watch, stream, since })).await;
        }
        Wish::Get { recursive, quorum } => {
            SERVICE.keys_over_http.received(name);
            read(front, v2, request.path, recursive, quorum).await
        }
        Wish::Write(write) => {
            SERVICE.keys_over_http.received(name);
            change(front, &login, write, request.no_value_on_success).await
        }
    };
    let refused = answer.as_ref().err().map(|error| error.code.status());
    SERVICE.keys_over_http.answered(name, begun.elapsed(), refused);
    answer
}

fn name(method: Method) -> &'static str {
    match method {
        Method::Get => "GET",
        Method::Head => "HEAD",
        Method::Put => "PUT",
        Method::Post => "POST",
        Method::Delete => "DELETE",
    }
}

async fn read(
    front: &Arc<Front>,
    v2: &V2,
    path: Vec<u8>,
    recursive: bool,
    quorum: bool,
) -> Result<Response<Body>, V2Error> {
    if quorum {
        front.node.linearizable().await.map_err(internal)?;
    }
    let (mut read, index) = get(front, path, recursive).await;
    if let (Some(bounds), Ok(V2Event { node: Some(listing), .. })) = (front.auth.bounds(), &mut read) {
        bounds.prune(listing);
    }
    v2.counters.count_read(read.is_ok());
    Ok(told(front, &read?, index, false))
}

async fn change(
    front: &Arc<Front>,
    login: &str,
    write: V2Write,
    no_value_on_success: bool,
) -> Result<Response<Body>, V2Error> {
    let connection = front.auth.connection();
    let has_quota = connection.quota.is_some() || connection.stack.is_some();
    let event = match has_quota || connection.is_audited(login) {
        true => Box::pin(propose_checked(front, login, write)).await?,
        false => propose(front, write).await?,
    };
    let index = event.node.as_ref().map_or(0, |node| node.modified_index);
    Ok(told(front, &event, index, no_value_on_success))
}

/// [`propose`] within the quota of apps, and with a line in the audit log for a user.
async fn propose_checked(front: &Arc<Front>, login: &str, write: V2Write) -> Result<Arc<V2Event>, V2Error> {
    let connection = front.auth.connection();
    let (actor, action) = (connection.actor(login), describe(&write));
    let op = Op::V2Write(write);
    let reserved = connection.reserve(&op).await;
    let reservation = reserved.inspect_err(|error| actor.refused(&action, error.text())).map_err(internal)?;
    let operation = action.0;
    let pending = connection.is_audited(login).then(|| actor.begin(vec![action]));
    let reply = submit(front, Some(connection.attribute(Requester::default())), op).await;
    reservation.end(&reply);
    match (pending, &reply) {
        (None, _) => {}
        (Some(pending), Ok(Reply::V2(Err(error)))) => pending.refused(&format!("{:?}", error.code)),
        (Some(mut pending), Ok(Reply::V2(Ok(event)))) => {
            // The store chooses the name of a node that is created in order.
            pending.narrow(event.node.iter().map(|node| (operation, shown(&node.key))).collect());
            pending.changed();
        }
        (Some(pending), reply) => pending.end(reply),
    }
    event_of(reply)
}

fn describe(write: &V2Write) -> audit::Action {
    let operation = match write.kind() {
        Kind::Set => "v2 set",
        Kind::Create | Kind::CreateInOrder => "v2 create",
        Kind::Update | Kind::CompareAndSwap => "v2 update",
        Kind::Delete if write.recursive => "v2 delete recursively",
        Kind::Delete | Kind::CompareAndDelete => "v2 delete",
    };
    (operation, shown(&write.path))
}

/// A whole path as clients see it.
fn shown(at: &[u8]) -> Vec<u8> {
    at.strip_prefix(path::KEYS).unwrap_or(at).to_vec()
}

/// The key that permissions are compared with. As it is asked for: with a slash at
/// its end a directory is covered by what covers everything in it (`/foo/*`).
fn permitted(node: &[u8], target: &[u8]) -> Vec<u8> {
    let mut key = node.strip_prefix(path::KEYS).unwrap_or_default().to_vec();
    if key.is_empty() || (target.ends_with(b"/") && !key.ends_with(b"/")) {
        key.push(b'/');
    }
    key
}

/// Reads a node of the applied state, and how far the tree is.
pub async fn get(front: &Arc<Front>, path: Vec<u8>, recursive: bool) -> (Result<V2Event, V2Error>, u64) {
    let now = front.node.view();
    let index = now.v2.index;
    if let Some(read) = store::get_file(&now.view, index, &path, now_ns()).transpose() {
        return (read, index);
    }
    // A directory may be large: not on a thread that serves others.
    let read = tokio::task::spawn_blocking(move || store::get(&now.view, &path, recursive, now_ns())).await;
    (read.unwrap_or_else(|error| Err(V2Error::of_request(V2Code::RaftInternal, error.to_string()))), index)
}

/// Has a change agreed on.
pub async fn propose(front: &Arc<Front>, write: V2Write) -> Result<Arc<V2Event>, V2Error> {
    event_of(submit(front, None, Op::V2Write(write)).await)
}

async fn submit(front: &Front, by: Option<Requester>, op: Op) -> Result<Reply, EtcdError> {
    if front.space.refuses(&op) {
        return Err(EtcdError::NoSpace);
    }
    let command = Command { op: Some(op) };
    if command.encoded_len() > front.limits.request_bytes {
        return Err(EtcdError::RequestTooLarge);
    }
    front.node.propose_for(by, command).await
}

fn event_of(reply: Result<Reply, EtcdError>) -> Result<Arc<V2Event>, V2Error> {
    match reply.map_err(internal)? {
        Reply::V2(done) => done,
        other => {
            let why = format!("unexpected response from the store: {other:?}");
            Err(V2Error::of_request(V2Code::RaftInternal, why))
        }
    }
}

fn told(front: &Arc<Front>, event: &V2Event, index: u64, no_value_on_success: bool) -> Response<Body> {
    let action = event.action();
    let created = match action {
        Action::Create => true,
        Action::Set => event.prev_node.is_none(),
        _ => false,
    };
    let writes_value =
        matches!(action, Action::Set | Action::CompareAndSwap | Action::Create | Action::Update);
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    let mut response = reply::json(status, json::keys_event(event, no_value_on_success && writes_value));
    reply::tell_indexes(response.headers_mut(), front, index);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slash_at_the_end_counts_for_permissions_and_nothing_else_does() {
        let rows = [
            ("/v2/keys", "/1", "/"),
            ("/v2/keys/", "/1/", "/"),
            ("/v2/keys/a", "/1/a", "/a"),
            ("/v2/keys/a//", "/1/a", "/a/"),
            ("/v2/keys/a/../b/", "/1/b", "/b/"),
        ];
        for (target, node, want) in rows {
            assert_eq!(permitted(node.as_bytes(), target.as_bytes()), want.as_bytes(), "{target}");
        }
    }
}
