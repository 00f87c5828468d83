//! What programs take whose command lines `argh` parses, from the same types.

use argh::{ArgsInfo, CommandInfoWithArgs, FlagInfo, FlagInfoKind, Optionality, PositionalInfo};

use super::{Argument, Flag, Usage};

/// What a program takes that is parsed as a `T`.
pub fn of<T: ArgsInfo>(name: &'static str) -> Usage {
    read(name, &T::get_args_info())
}

fn read(name: &'static str, info: &CommandInfoWithArgs) -> Usage {
    let argument = |argument: &PositionalInfo<'static>| Argument {
        name: argument.name,
        help: argument.description,
        is_optional: !matches!(argument.optionality, Optionality::Required),
        repeats: matches!(argument.optionality, Optionality::Repeating | Optionality::Greedy),
    };
    Usage {
        arguments: info.positionals.iter().map(argument).collect(),
        flags: info.flags.iter().filter(|it| it.long != "--help").map(flag).chain([Flag::HELP]).collect(),
        commands: info.commands.iter().map(|command| read(command.name, &command.command)).collect(),
        ..Usage::new(name, info.description)
    }
}

fn flag(info: &FlagInfo<'static>) -> Flag {
    let takes = match info.kind {
        FlagInfoKind::Switch => None,
        FlagInfoKind::Option { arg_name } => Some(arg_name),
    };
    Flag {
        name: info.long.trim_start_matches('-'),
        letter: info.short,
        takes,
        help: info.description,
        default: "",
    }
}
