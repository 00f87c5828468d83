//! The peer port of a machine that is not a member yet. It responds that it knows no members.
//!
//! A closed port would not tell the others that: a member with data closes it while it restarts.

use std::io;
use std::sync::Arc;

use proa_transport::Socket;
use proa_transport::listener::{Limits, Listen, Server, Ticket, Tier};
use proa_transport::tls::server::{PeerTls, ServerTls};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;

use super::frame::{Handshake, Purpose, Verdict};
use super::incoming::{Wants, greet};
use super::question::{self, Known, Question};

/// The other members and the proxies each ask one question at a time.
const LIMITS: Limits = Limits { is_secondary: true, ..Limits::of(128) };

/// Starts to respond. The ports are free again after [`JoinSet::shutdown`].
///
/// # Errors
/// An address cannot be listened on.
pub fn listen(addresses: &[Listen], tls: &PeerTls) -> io::Result<JoinSet<()>> {
    let mut tasks = JoinSet::new();
    for address in addresses {
        let (tls, listener) = (super::encryption(address, tls)?, super::bind(address)?);
        tasks.spawn(async move {
            let handler = |socket, ticket| serve(socket, ticket, tls.clone());
            Server::new("peers", LIMITS).accept(&listener, handler).await;
        });
    }
    Ok(tasks)
}

async fn serve(socket: Socket, ticket: Ticket, tls: Option<Arc<ServerTls>>) -> io::Result<()> {
    let (mut stream, wants, _) = ticket.handshake(socket, |socket| greet(socket, tls)).await?;
    // Any verdict on a member's connection would be mistaken for that of a running member.
    let Wants::Peer(Handshake { purpose: Purpose::Question, cluster_id: 0, .. }) = wants else {
        return Ok(());
    };
    ticket.admit(&ticket.by_address(Tier::Unranked), &mut stream).await?;
    stream.write_all(&Verdict::Welcome.encode(0)).await?;
    stream.flush().await?;
    match question::read(&mut stream).await? {
        Question::Members => {
            question::write(stream, &Known { cluster_id: 0, members: Vec::new(), heard: Vec::new() }.encode())
                .await
        }
        Question::Enter { .. } => Ok(()),
    }
}
