//! Which request this is: paths, methods and queries of the API, decided without I/O.

mod services;

use http::{Method, StatusCode};
use proa_base::ids::MachineId;
use proa_fleet_client::decode;
use proa_fleet_model::journal::Query as LogQuery;
use proa_fleet_model::{
    api::ApiError,
    lookup::{Files, MAX_BATCH_UNITS},
    service::name::Name,
    unit_name::UnitName,
};

use crate::journal::{MAX_LINES, Output, Request, Writer};
pub use services::ServiceRoute;

/// What a request asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// The log of some services on one machine.
    MachineLog(MachineId, LogQuery),
    /// The services and machines that are gone.
    Absent,
    /// `GET /units`, with a page token.
    Units(Option<String>),
    /// `GET /units?all=true`: one page, with summaries instead of files.
    AllUnits,
    /// `GET /state?all=true`: one page.
    AllStates,
    /// `GET /machines?all=true`: one page.
    AllMachines,
    /// `GET /lookup?units=NAME,NAME[&summary=true]`.
    Lookup(Vec<UnitName>, Files),
    /// `PATCH /units`: a list of the bodies of `PUT /units/NAME`.
    PatchUnits,
    /// `GET /units/NAME`.
    Unit(String),
    /// `PUT /units/NAME`.
    PutUnit(String),
    /// `DELETE /units/NAME`.
    DeleteUnit(String),
    /// `POST /units/NAME/restart`.
    RestartUnit(UnitName),
    /// `POST /units/NAME/exec`.
    Exec(UnitName),
    /// `GET /discovery`.
    Discovery,
    /// `GET /units/NAME/journal`.
    Journal(UnitName, Request),
    /// `GET /units/NAME/status`.
    Status(UnitName),
    /// `GET /state`, with a page token or filters.
    States(StateQuery),
    /// `GET /state/NAME`.
    State(String),
    /// `GET /machines`, with a page token.
    Machines(Option<String>),
    /// `PATCH /machines`.
    PatchMachines,
    /// `GET /machines/ID/journal?services=NAME,NAME`: the entries of their current and earlier replicas.
    MachineJournal(MachineId, Vec<Name>, Request),
    /// `GET /machines/ID/usage`.
    MachineUsage(MachineId),
    /// A request below `/v1/images`, which the machine API serves.
    Images,
    /// `GET /cordons`.
    Cordons,
    /// `GET /cordons/MACHINE`.
    Cordon(Which),
    /// `PUT /cordons/MACHINE`.
    PutCordon(Which),
    /// `DELETE /cordons/MACHINE`.
    DeleteCordon(Which),
    /// `GET /moves`: the plan for rebalancing.
    Moves,
    /// `GET /moves/UNIT`: the plan for moving one unit.
    Move(UnitName),
    /// Services, volumes and secrets.
    Service(ServiceRoute),
}

/// A machine in a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    /// The one that is asked: `self`.
    This,
    /// The one with this id.
    Id(MachineId),
}

/// What `GET /state` can be narrowed to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateQuery {
    /// The page.
    pub token: Option<String>,
    /// Only on this machine.
    pub machine: Option<MachineId>,
    /// Only of this unit.
    pub unit: Option<String>,
}

/// Finds the route of a request; paths start with `/fleet/v1` or `/v1-alpha`.
///
/// # Errors
/// 404 for an unknown path, 405 for a wrong method, 400 for a bad name or query.
pub fn route(method: &Method, path: &str, query: Option<&str>) -> Result<Route, ApiError> {
    if path.strip_prefix("/v1/images").is_some_and(|rest| rest.is_empty() || rest.starts_with('/')) {
        return Ok(Route::Images);
    }
    let rest = path.strip_prefix("/fleet/v1/").or_else(|| path.strip_prefix("/v1-alpha/"));
    let rest =
        rest.ok_or_else(|| refuse(StatusCode::NOT_FOUND, "no such path; the API is under /fleet/v1"))?;
    let parts: Vec<String> = rest.trim_end_matches('/').split('/').map(decode).collect::<Result<_, _>>()?;
    let parts: Vec<&str> = parts.iter().map(String::as_str).collect();
    let query = pairs(query)?;
    let wants_all = query.len() == 1 && get(&query, "all") == Some("true");
    match (parts.as_slice(), method) {
        ([first, ..], _) if services::COLLECTIONS.contains(first) => {
            services::route(method, &parts, &query).map(Route::Service)
        }
        (["units"], &Method::GET) if wants_all => Ok(Route::AllUnits),
        (["state"], &Method::GET) if wants_all => Ok(Route::AllStates),
        (["machines"], &Method::GET) if wants_all => Ok(Route::AllMachines),
        (["lookup"], &Method::GET) => lookup(&query),
        (["units"], &Method::PATCH) => Ok(Route::PatchUnits),
        (["units"], &Method::GET) => Ok(Route::Units(only_token(&query)?)),
        (["units", name], &Method::GET) => Ok(Route::Unit((*name).to_owned())),
        (["units", name], &Method::PUT) => Ok(Route::PutUnit((*name).to_owned())),
        (["units", name], &Method::DELETE) => Ok(Route::DeleteUnit((*name).to_owned())),
        (["units", name, "restart"], &Method::POST) => Ok(Route::RestartUnit(unit(name)?)),
        (["units", name, "exec"], &Method::POST) => Ok(Route::Exec(unit(name)?)),
        (["discovery"], &Method::GET) => Ok(Route::Discovery),
        (["units", name, "journal"], &Method::GET) => Ok(Route::Journal(unit(name)?, journal(&query)?)),
        (["units", name, "status"], &Method::GET) => Ok(Route::Status(unit(name)?)),
        (["state"], &Method::GET) => Ok(Route::States(states(&query)?)),
        (["state", name], &Method::GET) => Ok(Route::State((*name).to_owned())),
        (["machines"], &Method::GET) => Ok(Route::Machines(only_token(&query)?)),
        (["machines"], &Method::PATCH) => Ok(Route::PatchMachines),
        (["machines", id, "journal"], &Method::GET) => machine_journal(machine(id)?, query),
        (["machines", id, "log"], &Method::GET) => {
            Ok(Route::MachineLog(machine(id)?, LogQuery::parse(&query).map_err(bad)?))
        }
        (["absent"], &Method::GET) => Ok(Route::Absent),
        (["machines", id, "usage"], &Method::GET) => Ok(Route::MachineUsage(machine(id)?)),
        (["moves"], &Method::GET) => Ok(Route::Moves),
        (["moves", name], &Method::GET) => Ok(Route::Move(unit(name)?)),
        (["cordons"], &Method::GET) => Ok(Route::Cordons),
        (["cordons", machine], &Method::GET) => Ok(Route::Cordon(which(machine)?)),
        (["cordons", machine], &Method::PUT) => Ok(Route::PutCordon(which(machine)?)),
        (["cordons", machine], &Method::DELETE) => Ok(Route::DeleteCordon(which(machine)?)),
        (
            ["units" | "state" | "machines" | "cordons" | "discovery" | "lookup" | "moves"]
            | ["units" | "state" | "cordons" | "moves", _]
            | ["units", _, "journal" | "status" | "restart" | "exec"],
            _,
        ) => {
            Err(refuse(StatusCode::METHOD_NOT_ALLOWED, &format!("method {method} is not allowed on {path}")))
        }
        _ => Err(refuse(StatusCode::NOT_FOUND, &format!("no such path: {path}"))),
    }
}

impl Route {
    /// Whether old records may serve it. A log needs only the owners of names, which do not change.
    pub fn may_be_stale(&self, is_allowed: bool) -> bool {
        match self {
            Self::MachineLog(..) => true,
            Self::AllMachines
            | Self::MachineUsage(_)
            | Self::Absent
            | Self::Service(ServiceRoute::List(_)) => is_allowed,
            _ => false,
        }
    }
}

fn refuse(status: StatusCode, text: &str) -> ApiError {
    ApiError::new(status.as_u16(), text)
}

fn bad(text: impl Into<String>) -> ApiError {
    ApiError::new(400, text)
}

fn unit(name: &str) -> Result<UnitName, ApiError> {
    name.parse().map_err(|error| bad(format!("{name:?}: {error}")))
}

fn which(machine: &str) -> Result<Which, ApiError> {
    let id = |text: &str| text.parse().map(Which::Id);
    let wrong = |error| {
        bad(format!("machine {machine:?}: {error}; use self for the machine that serves the request"))
    };
    if machine == "self" { Ok(Which::This) } else { id(machine).map_err(wrong) }
}

fn machine(id: &str) -> Result<MachineId, ApiError> {
    id.parse().map_err(|error| bad(format!("machine {id:?}: {error}")))
}

fn machine_journal(machine: MachineId, mut query: Query) -> Result<Route, ApiError> {
    let names = get(&query, "services").unwrap_or_default().split(',').map(str::parse::<Name>);
    let names = names.collect::<Result<_, _>>().map_err(|error| bad(format!("services: {error}")))?;
    query.retain(|(key, _)| key != "services");
    Ok(Route::MachineJournal(machine, names, Request { writer: None, ..journal(&query)? }))
}

type Query = Vec<(String, String)>;

fn pairs(query: Option<&str>) -> Result<Query, ApiError> {
    let words = query.unwrap_or("").split('&').filter(|word| !word.is_empty());
    words
        .map(|word| {
            let (key, value) = word.split_once('=').unwrap_or((word, ""));
            Ok((decode(key)?, decode(&value.replace('+', " "))?))
        })
        .collect()
}

fn get<'a>(query: &'a Query, key: &str) -> Option<&'a str> {
    query.iter().find(|(known, _)| known == key).map(|(_, value)| value.as_str())
}

/// A page token stands alone: it already says everything about the list.
///
/// Source: the original's API: other arguments beside a token are refused.
fn only_token(query: &Query) -> Result<Option<String>, ApiError> {
    match get(query, "nextPageToken") {
        Some(_) if query.len() > 1 => Err(bad("nextPageToken cannot be combined with other arguments")),
        Some(token) if !token.is_empty() => Ok(Some(token.to_owned())),
        Some(_) | None => Ok(None),
    }
}

/// What parts a page token from the filters of its list. Neither ids nor units have it in them.
const BESIDE: char = '~';

fn states(query: &Query) -> Result<StateQuery, ApiError> {
    let whole = get(query, "nextPageToken").filter(|token| !token.is_empty());
    let mut parts = whole.unwrap_or_default().split(BESIDE);
    let token = parts.next().filter(|token| !token.is_empty()).map(str::to_owned);
    let [machine, unit] = ["machineID", "unitName"].map(|key| {
        let of_token = parts.next().filter(|value| !value.is_empty());
        of_token.or_else(|| get(query, key).filter(|value| !value.is_empty()))
    });
    let machine = match machine {
        Some(text) => Some(text.parse().map_err(|error| bad(format!("machineID {text:?}: {error}")))?),
        None => None,
    };
    Ok(StateQuery { token, machine, unit: unit.map(str::to_owned) })
}

impl StateQuery {
    /// The token of the next page, with the filters of this one.
    pub fn next(&self, token: String) -> String {
        if token.is_empty() || (self.machine.is_none() && self.unit.is_none()) {
            return token;
        }
        let machine = self.machine.map(|machine| machine.to_string()).unwrap_or_default();
        format!("{token}{BESIDE}{machine}{BESIDE}{}", self.unit.as_deref().unwrap_or_default())
    }
}

fn lookup(query: &Query) -> Result<Route, ApiError> {
    let names = get(query, "units").filter(|names| names.split(',').count() <= MAX_BATCH_UNITS);
    let names = names
        .ok_or_else(|| bad(format!("expected units= with 1 to {MAX_BATCH_UNITS} comma-separated names")))?;
    let files = if get(query, "summary") == Some("true") { Files::Summarized } else { Files::Whole };
    Ok(Route::Lookup(names.split(',').map(unit).collect::<Result<_, _>>()?, files))
}

fn journal(query: &Query) -> Result<Request, ApiError> {
    let mut request = Request {
        lines: 10,
        follow: false,
        output: Output::SHORT,
        since_unix_us: None,
        until_unix_us: None,
        is_for_viewer: true,
        writer: None,
    };
    for (key, value) in query {
        match key.as_str() {
            "lines" => {
                let right = || bad(format!("lines {value:?}: expected a whole number up to {MAX_LINES}"));
                request.lines = value.parse().ok().filter(|lines| *lines <= MAX_LINES).ok_or_else(right)?;
            }
            "follow" => match value.as_str() {
                "" | "1" | "true" => request.follow = true,
                "0" | "false" => request.follow = false,
                _ => return Err(bad(format!("follow {value:?}: expected 1 or 0"))),
            },
            "output" => request.output = value.parse().map_err(|error| bad(format!("{error}")))?,
            "writer" => match value.as_str() {
                "unit" => request.writer = Some(Writer::Unit),
                "systemd" => request.writer = Some(Writer::Systemd),
                _ => return Err(bad(format!("writer {value:?}: expected unit or systemd"))),
            },
            "since-us" | "until-us" => {
                let time_us = value
                    .parse()
                    .map_err(|_| bad(format!("{key} {value:?}: expected microseconds since 1970")))?;
                *if key == "since-us" { &mut request.since_unix_us } else { &mut request.until_unix_us } =
                    Some(time_us);
            }
            _ => {
                return Err(bad(format!(
                    "unknown parameter {key:?}; expected lines, follow, output, writer, since-us or until-us"
                )));
            }
        }
    }
    Ok(request)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn check(method: &str, uri: &str, want: Result<Route, u16>) {
        let (path, query) = uri.split_once('?').map_or((uri, None), |(path, query)| (path, Some(query)));
        let got = route(&method.parse().unwrap(), path, query);
        assert_eq!(got.map_err(|error| error.code), want, "{method} {uri}");
    }

    #[test]
    fn every_path_has_its_methods() {
        let name = || "a@1.service".to_owned();
        check("GET", "/fleet/v1/units", Ok(Route::Units(None)));
        check("GET", "/v1-alpha/units", Ok(Route::Units(None)));
        check("GET", "/fleet/v1/units?nextPageToken=x", Ok(Route::Units(Some("x".into()))));
        check("GET", "/fleet/v1/units?nextPageToken=x&a=b", Err(400));
        check("GET", "/fleet/v1/units/a@1.service", Ok(Route::Unit(name())));
        check("GET", "/fleet/v1/units/a%401.service", Ok(Route::Unit(name())));
        check("PUT", "/fleet/v1/units/a@1.service", Ok(Route::PutUnit(name())));
        check("DELETE", "/fleet/v1/units/a@1.service", Ok(Route::DeleteUnit(name())));
        check("POST", "/fleet/v1/units/a@1.service", Err(405));
        check("DELETE", "/fleet/v1/units", Err(405));
        check("GET", "/fleet/v1/state/a@1.service", Ok(Route::State(name())));
        check("PATCH", "/fleet/v1/machines", Ok(Route::PatchMachines));
        check("PUT", "/fleet/v1/machines", Err(405));
        check("GET", "/fleet/v1/cordons", Ok(Route::Cordons));
        check("PUT", "/fleet/v1/cordons/self", Ok(Route::PutCordon(Which::This)));
        let id = "00000000000000000000000000000007";
        let this = Which::Id(id.parse().unwrap());
        check("DELETE", &format!("/fleet/v1/cordons/{id}"), Ok(Route::DeleteCordon(this)));
        check("GET", "/fleet/v1/cordons/7", Err(400));
        check("POST", "/fleet/v1/cordons/self", Err(405));
        check("GET", "/fleet/v1/nothing", Err(404));
        check("GET", "/fleet/v2/units", Err(404));
        check("GET", "/", Err(404));
        check("GET", "/fleet/v1/units?all=true", Ok(Route::AllUnits));
        check(
            "GET",
            "/fleet/v1/lookup?units=a%401.service",
            Ok(Route::Lookup(vec![name().parse().unwrap()], Files::Whole)),
        );
        check("GET", "/fleet/v1/lookup", Err(400));
        check("GET", "/fleet/v1/lookup?units=a.service,b", Err(400));
        check("GET", &format!("/fleet/v1/lookup?units={}", ["a.service"; 251].join(",")), Err(400));
        check("GET", "/fleet/v1/units/%zz", Err(400));
    }

    #[test]
    fn nothing_but_a_unit_name_reaches_a_command_line() {
        for name in ["-M.service", "a b.service", "..%2f.service", "x", "--help", "%00.service", "*.service"]
        {
            let path = format!("/fleet/v1/units/{name}/journal");
            let got = route(&Method::GET, &path, None);
            match got {
                // Leading dashes are legal in a unit's name; it is passed as --unit=NAME.
                Ok(Route::Journal(unit, _)) => assert_eq!(unit.as_str(), "-M.service"),
                other => assert_eq!(other.unwrap_err().code, 400, "{name}"),
            }
        }
    }

    #[test]
    fn journals_are_bounded() {
        let request = |lines, follow, output: &str| Request {
            lines,
            follow,
            output: output.parse().unwrap(),
            since_unix_us: None,
            until_unix_us: None,
            is_for_viewer: true,
            writer: None,
        };
        let cases = [
            ("", Ok(request(10, false, "short"))),
            ("lines=50&follow=1&output=cat", Ok(request(50, true, "cat"))),
            ("lines=100001", Err(400)),
            ("lines=-1", Err(400)),
            ("output=-f", Err(400)),
            ("since=1", Err(400)),
            ("writer=unit", Ok(Request { writer: Some(Writer::Unit), ..request(10, false, "short") })),
            ("writer=kernel", Err(400)),
            ("since-us=yesterday", Err(400)),
            ("since-us=7", Ok(Request { since_unix_us: Some(7), ..request(10, false, "short") })),
        ];
        for (query, want) in cases {
            let got = journal(&pairs(Some(query)).unwrap()).map_err(|error| error.code);
            assert_eq!(got, want, "{query}");
        }
    }
}
