//! Looks up names through the operating system.
//!
//! A look-up blocks a thread and cannot be cancelled. If no name server answers, it takes 10 s or more. So
//! all who ask for the same name share one look-up. Its thread belongs to no runtime, and a process that ends
//! does not wait for it.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::watch;

use crate::traits::{BoxFuture, Resolve};

/// Longest wait for a look-up. It is shorter than the wait for a session, so that the error names the cause.
/// The look-up continues, and the next attempt may get its result.
const PATIENCE: Duration = Duration::from_millis(1_500);

/// Result of a look-up, once there is one.
type Found = watch::Receiver<Option<io::Result<Vec<SocketAddr>>>>;

/// Look-ups whose result nobody has taken yet, by `host:port`.
static LOOK_UPS: Mutex<BTreeMap<String, Found>> = Mutex::new(BTreeMap::new());

/// Resolver of the operating system.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemResolver;

impl Resolve for SystemResolver {
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(resolve(address, |address| Ok(address.to_socket_addrs()?.collect())))
    }
}

async fn resolve(
    address: &str,
    look_up: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let mut found = join_or_start(address, look_up)?;
    if tokio::time::timeout(PATIENCE, found.wait_for(Option::is_some)).await.is_err() {
        let problem = format!("no name server answered within {PATIENCE:?}");
        return Err(io::Error::new(io::ErrorKind::TimedOut, problem));
    }
    look_ups().retain(|_, other| !other.same_channel(&found));
    match &*found.borrow() {
        Some(Ok(addresses)) => Ok(addresses.clone()),
        Some(Err(error)) => Err(io::Error::new(error.kind(), error.to_string())),
        None => Err(io::Error::other("the look-up ended without a result")),
    }
}

fn join_or_start(
    address: &str,
    look_up: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Found> {
    let mut look_ups = look_ups();
    if let Some(found) = look_ups.get(address) {
        return Ok(found.clone());
    }
    let (result, found) = watch::channel(None);
    let name = address.to_owned();
    let thread = std::thread::Builder::new().name("look-up".to_owned());
    thread.spawn(move || result.send_replace(Some(look_up(&name))))?;
    look_ups.insert(address.to_owned(), found.clone());
    Ok(found)
}

fn look_ups() -> MutexGuard<'static, BTreeMap<String, Found>> {
    LOOK_UPS.lock().expect("nothing panics under this lock")
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_look_up_that_hangs_is_shared_and_holds_up_no_runtime() {
        let runtime =
            || tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let at = |port| vec![SocketAddr::from(([127, 0, 0, 1], port))];
        let (answer, answered) = mpsc::channel();
        let hangs = move |_: &str| Ok(answered.recv().unwrap());
        let error = runtime().block_on(resolve("slow:1", hangs)).unwrap_err();
        assert_eq!(error.to_string(), "no name server answered within 1.5s");

        answer.send(at(1)).unwrap();
        let ask = || runtime().block_on(resolve("slow:1", move |_| Ok(at(2)))).unwrap();
        assert_eq!(ask(), at(1), "the result of the first look-up");
        assert_eq!(ask(), at(2), "results are not kept");
    }
}
