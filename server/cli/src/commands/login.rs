//! Passwords and tokens. Neither is taken from a flag, because other users of a machine can see flags.

use std::io::{BufRead, IsTerminal, stdin};
use std::path::PathBuf;
use std::sync::OnceLock;

use anabranch_client::Login;
use anabranch_server::text;
use anyhow::{Context, Result, bail};
use console::Term;

use super::WrongUsage;
use crate::input;

const PASSWORD: &str = "ANABRANCH_PASSWORD";

/// User to log in as
#[derive(Debug, clap::Args)]
pub struct LoginOptions {
    /// Built-in user to log in as. The password is taken from ANABRANCH_PASSWORD, or asked for
    #[arg(long, env = "ANABRANCH_USER", value_name = "NAME")]
    user: Option<String>,
    /// File with a token (JWT) to log in with, instead of --user. It is read again for each call
    #[arg(long, env = "ANABRANCH_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    #[arg(skip)]
    typed: OnceLock<String>,
}

impl LoginOptions {
    /// Returns the password or token. Asks for a password only once.
    pub fn read(&self) -> Result<Login> {
        if let Some(file) = self.token_file.clone() {
            let first = input::read(&file)?;
            // The file may be missing or empty for a moment while it is replaced.
            let newest = move || input::read(&file).ok().filter(|token| !token.is_empty());
            return Ok(Login::token(move || newest().unwrap_or_else(|| first.clone())));
        }
        let Some(user) = self.user.as_ref().filter(|user| !user.is_empty()) else {
            return Ok(Login::default());
        };
        if let Some(password) = std::env::var(PASSWORD).ok().or(self.typed.get().cloned()) {
            return Ok(Login::password(user, &password));
        }
        if !Term::stderr().is_term() {
            bail!(WrongUsage(format!("--user needs a password in the variable {PASSWORD}")));
        }
        let typed = ask(&format!("password of {user}"))?;
        Ok(Login::password(user, self.typed.get_or_init(|| typed)))
    }
}

/// Asks for a new password twice, or reads one line if the input is not a terminal.
pub fn new_password(user: &str) -> Result<String> {
    if !stdin().is_terminal() {
        let line = text::reader(stdin().lock()).lines().next();
        let password =
            line.context("the standard input has no password")?.context("read the password")?;
        if password != password.trim() {
            eprintln!(
                "note: the password begins or ends with white space, which must be typed too"
            );
        }
        return Ok(password);
    }
    let password = ask(&format!("new password of {user}"))?;
    anyhow::ensure!(password == ask("the same again")?, "the two passwords differ");
    Ok(password)
}

fn ask(what: &str) -> Result<String> {
    eprint!("{what}: ");
    Ok(Term::stderr().read_secure_line()?)
}
