//! Alarms: what a member has noticed, and everybody has to mind.

use crate::keys;
use crate::machine::Machine;
use crate::range;
use crate::view::Writes;
use proa_etcd_api::etcdserverpb::alarm_request::AlarmAction;
use proa_etcd_api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};

/// Who raises or clears an alarm. The order is their rank: a member cannot clear what a client has raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Raiser {
    /// A member, for what it has noticed.
    Member,
    /// A client, which may want to stop all writes.
    Client,
}

impl Raiser {
    /// The value under an alarm's key.
    fn encode(self) -> &'static [u8] {
        match self {
            Self::Member => b"",
            Self::Client => b"client",
        }
    }

    pub(crate) fn decode(stored: &[u8]) -> Option<Self> {
        [Self::Member, Self::Client].into_iter().find(|raiser| raiser.encode() == stored)
    }
}

impl Machine {
    /// Who has raised this alarm for this member, if it is raised.
    pub fn raiser(&self, member_id: u64, kind: AlarmType) -> Option<Raiser> {
        self.alarms.get(&(member_id, kind as i32)).copied()
    }

    /// Raises, clears or lists alarms. An alarm that does not exist is
    /// neither raised nor found.
    pub(crate) fn alarm(&mut self, writes: &mut Writes, request: &AlarmRequest, by: Raiser) -> AlarmResponse {
        let member = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let place = (request.member_id, request.alarm);
        let alarms = match (AlarmAction::try_from(request.action), AlarmType::try_from(request.alarm)) {
            (Ok(AlarmAction::Get), Ok(AlarmType::None)) => self.alarms(),
            (Ok(AlarmAction::Get), Ok(kind)) => {
                self.alarms().into_iter().filter(|member| member.alarm == kind as i32).collect()
            }
            (Ok(AlarmAction::Activate), Ok(AlarmType::Nospace | AlarmType::Corrupt)) => {
                let raiser = self.alarms.entry(place).or_insert(by);
                *raiser = by.max(*raiser);
                writes.put(keys::alarm(place.0, place.1), raiser.encode().to_vec());
                vec![member]
            }
            (Ok(AlarmAction::Deactivate), Ok(_))
                if self.alarms.get(&place).is_some_and(|raiser| *raiser <= by) =>
            {
                self.alarms.remove(&place);
                writes.delete(keys::alarm(place.0, place.1));
                vec![member]
            }
            (Ok(AlarmAction::Activate | AlarmAction::Deactivate), Ok(_)) | (Err(_), _) | (_, Err(_)) => {
                Vec::new()
            }
        };
        AlarmResponse { header: range::header(self.head.revision), alarms }
    }
}
