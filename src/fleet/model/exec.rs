//! The protocol of `fleetctl exec`.
//!
//! Both bodies of `POST /units/NAME/exec` are streams of frames: a type byte, a 32-bit big-endian length
//! and the payload. fleetd connects them to [`SOCKET`], after a [`Frame::Unit`] of its own. The session
//! ends when the request body does.
//!
//! The session is one HTTP request, so connection limits and revocation apply to it. A socket-activated unit
//! enters the container, which fleetd's sandbox forbids.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::api::UnitState;
use crate::unit_name::{UnitName, with_default_type};

/// The socket at which systemd starts `fleet-container exec`, outside fleetd's sandbox.
pub const SOCKET: &str = "/run/fleet-exec.sock";
/// The media type of both bodies. A web page cannot send it to another origin without a preflight request.
pub const CONTENT_TYPE: &str = "application/vnd.proa.exec";
/// The longest pause between frames of the machine. It reveals a lost connection to both ends.
pub const KEEPALIVE_MS: u64 = 10_000;
/// The number of [`Frame::Stdin`] that a client may send ahead of their [`Frame::Ack`]. Without this flow
/// control, a command that does not read would block the connection and hide the client's disconnect.
pub const INPUT_WINDOW: usize = 32;
/// The limit for a frame's payload, and so for a command line.
const MAX_PAYLOAD_BYTES: usize = 1 << 20;

/// The command to run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// `USER[:GROUP]`, in place of the container's.
    pub user: Option<String>,
    /// The rows and columns of the terminal, if the command gets one.
    pub terminal: Option<[u16; 2]>,
}

/// The kind of a session in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Session {
    /// A command with further settings.
    Command {
        /// The command.
        start: Start,
        /// Additional variables.
        environment: BTreeMap<String, String>,
        /// The working directory, in place of the container's.
        directory: Option<String>,
    },
    /// The streams of a one-off container, with a terminal of this size.
    Attach(Option<[u16; 2]>),
    /// A path in the container, as a tar archive on standard output.
    Download(String),
    /// A tar archive on standard input, whose entry `source` is copied to `target` in the container.
    Upload {
        /// A file name, optionally followed by `/.`.
        source: String,
        /// The path in the container.
        target: String,
    },
    /// A TCP connection to this port of the container, on standard input and output.
    Connect(u16),
}

/// A message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// Standard input. An empty one is the end of the input.
    Stdin(Vec<u8>),
    /// Standard output, or the terminal's output. An empty one is a keepalive.
    Stdout(Vec<u8>),
    /// Standard error.
    Stderr(Vec<u8>),
    /// The client's first frame.
    Start(Start),
    /// The terminal's new rows and columns.
    Resize([u16; 2]),
    /// The exit status, after which the client disconnects.
    Exit(u8),
    /// The unit that fleetd has authorized.
    Unit(UnitName),
    /// One frame of input has been passed to the command.
    Ack,
    /// The client's first frame, in place of [`Frame::Start`].
    Open(Session),
}

/// Bytes that are not a [`Frame`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid exec frame: expected a known type and a payload of at most {MAX_PAYLOAD_BYTES} bytes")]
pub struct BadFrame;

impl Frame {
    /// The bytes to send.
    pub fn encode(self) -> Vec<u8> {
        let (kind, payload) = match self {
            Self::Stdin(bytes) => (0, bytes),
            Self::Stdout(bytes) => (1, bytes),
            Self::Stderr(bytes) => (2, bytes),
            Self::Start(start) => (3, serde_json::json!(start).to_string().into_bytes()),
            Self::Resize(size) => (4, size.map(u16::to_be_bytes).concat()),
            Self::Exit(status) => (5, vec![status]),
            Self::Unit(name) => (6, name.as_str().into()),
            Self::Ack => (7, Vec::new()),
            Self::Open(session) => (8, serde_json::json!(session).to_string().into_bytes()),
        };
        let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        [&[kind][..], &length.to_be_bytes(), &payload].concat()
    }

    /// Removes the first frame from `buffer`, if it is complete.
    ///
    /// # Errors
    /// [`BadFrame`].
    pub fn decode(buffer: &mut Vec<u8>) -> Result<Option<Self>, BadFrame> {
        let Some((&[kind, length @ ..], rest)) = buffer.split_first_chunk::<5>() else { return Ok(None) };
        let length = u32::from_be_bytes(length) as usize;
        if length > MAX_PAYLOAD_BYTES {
            return Err(BadFrame);
        }
        let Some(payload) = rest.get(..length) else { return Ok(None) };
        let frame = match (kind, payload) {
            (0, _) => Self::Stdin(payload.to_vec()),
            (1, _) => Self::Stdout(payload.to_vec()),
            (2, _) => Self::Stderr(payload.to_vec()),
            (3, _) => Self::Start(serde_json::from_slice(payload).map_err(|_| BadFrame)?),
            (4, &[a, b, c, d]) => Self::Resize([[a, b], [c, d]].map(u16::from_be_bytes)),
            (5, &[status]) => Self::Exit(status),
            (6, _) => Self::Unit(String::from_utf8_lossy(payload).parse().map_err(|_| BadFrame)?),
            (7, []) => Self::Ack,
            (8, _) => Self::Open(serde_json::from_slice(payload).map_err(|_| BadFrame)?),
            _ => return Err(BadFrame),
        };
        buffer.drain(..5 + length);
        Ok(Some(frame))
    }
}

/// The unit called `name`, or else a replica of the service `name`. A replica that is still starting is
/// chosen only if none is active, so that a failing health check can be debugged.
pub fn choose_unit<'a>(name: &str, states: &'a [UnitState]) -> Option<&'a str> {
    let unit = with_default_type(&crate::quadlet::as_service(name));
    let rank = |state: &UnitState| {
        if state.name == unit {
            return Some((0, 0));
        }
        let instance = state.name.strip_prefix(name)?.strip_prefix('@')?.strip_suffix(".service")?;
        let position = ["running", "start"].iter().position(|sub| *sub == state.systemd_sub_state)?;
        Some((1 + position, instance.parse().unwrap_or(u64::MAX)))
    };
    states.iter().filter_map(|state| Some((rank(state)?, state.name.as_str()))).min().map(|(_, name)| name)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn frames_survive_fragmentation_and_have_a_limit() {
        let frames = [
            Frame::Unit("a.service".parse().unwrap()),
            Frame::Start(Start { command: vec!["sh".into()], user: None, terminal: Some([24, 80]) }),
            Frame::Stdin(vec![]),
            Frame::Stdout(vec![0, 255]),
            Frame::Stderr(vec![1]),
            Frame::Resize([300, 2]),
            Frame::Exit(7),
            Frame::Ack,
            Frame::Open(Session::Connect(5432)),
        ];
        let (mut buffer, mut decoded) = (vec![], vec![]);
        for byte in frames.clone().map(Frame::encode).concat() {
            buffer.push(byte);
            decoded.extend(Frame::decode(&mut buffer).unwrap());
        }
        assert_eq!(decoded, frames);
        for bad in [[0, 1, 0, 0, 0], [9, 0, 0, 0, 0], [5, 0, 0, 0, 0]] {
            assert_eq!(Frame::decode(&mut bad.to_vec()), Err(BadFrame));
        }
    }

    #[test]
    fn a_service_name_selects_its_best_replica() {
        let states = [("web@1", "start"), ("web@2", "running"), ("db@3", "start"), ("job@4", "exited")];
        let states = states.map(|(name, sub)| UnitState {
            name: format!("{name}.service"),
            systemd_sub_state: sub.into(),
            ..UnitState::default()
        });
        let chosen = ["web", "web@1", "db", "job", "we"].map(|name| choose_unit(name, &states));
        assert_eq!(chosen, [Some("web@2.service"), Some("web@1.service"), Some("db@3.service"), None, None]);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod mutation {
    use super::*;

    fn decode_all(stream: &[u8], chunk_bytes: usize) -> Result<(Vec<Frame>, Vec<u8>), BadFrame> {
        let (mut frames, mut buffer) = (Vec::new(), Vec::new());
        for chunk in stream.chunks(chunk_bytes) {
            buffer.extend(chunk);
            while let Some(frame) = Frame::decode(&mut buffer)? {
                frames.push(frame);
            }
        }
        Ok((frames, buffer))
    }

    #[test]
    fn frames_survive_fragmentation_and_a_round_trip() {
        let start = Start { command: vec!["sh".into()], user: Some("1:2".into()), terminal: Some([24, 80]) };
        let samples = [
            [
                Frame::Unit("a@1.service".parse().unwrap()),
                Frame::Start(start),
                Frame::Stdin(vec![]),
                Frame::Resize([3, 2]),
            ],
            [Frame::Stdout(b"output".into()), Frame::Stderr(vec![255]), Frame::Ack, Frame::Exit(7)],
        ];
        proa_test_mutation::check_bytes(5000, &samples.map(|it| it.map(Frame::encode).concat()), |stream| {
            let decoded = decode_all(stream, usize::MAX);
            assert_eq!(decode_all(stream, 1), decoded);
            let Ok((frames, rest)) = decoded else { return false };
            for frame in frames {
                assert_eq!(Frame::decode(&mut frame.clone().encode()), Ok(Some(frame)));
            }
            rest.is_empty()
        });
    }
}
