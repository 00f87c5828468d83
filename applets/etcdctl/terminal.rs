//! Passwords from a terminal, unseen.

use std::io::{BufRead as _, Write as _};

use super::failure::Failure;

/// Asks once.
pub fn ask(prompt: &str) -> Result<String, Failure> {
    read_hidden(prompt).map_err(|error| Failure::args(format!("failed to ask password: {error}")))
}

/// Reads one line without echoing it.
pub fn read_hidden(prompt: &str) -> std::io::Result<String> {
    print!("{prompt}");
    std::io::stdout().flush()?;
    let silent = proa_fleet_client::terminal::Mode::silent();
    let mut line = String::new();
    std::io::stdin().lock().read_line(&mut line)?;
    if silent.is_some() {
        println!();
    }
    Ok(line.trim_end_matches(['\n', '\r']).to_owned())
}

/// Asks for the new password of a user, and once more: nobody saw it.
pub fn ask_twice(name: &str) -> Result<String, Failure> {
    let password = ask(&format!("Password of {name}: "))?;
    if password.is_empty() {
        return Err(Failure::args("empty password"));
    }
    let again = ask(&format!("Type password of {name} again for confirmation: "))?;
    if password == again { Ok(password) } else { Err(Failure::args("given passwords are different")) }
}
