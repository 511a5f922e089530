//! Appends, is refused, and reads back with the installed crate. Arguments: an endpoint and a new stream.

use anabranch_client::{AppendError, Client, Expect, Refusal, event};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    let stream = args[2].as_str();
    let client = Client::builder().region("eu", [args[1].clone()]).build()?;
    client.append(stream, event("Placed")).expect(Expect::NoStream).await?;
    let again = client.append(stream, event("Placed")).expect(Expect::NoStream).await;
    assert!(matches!(again, Err(AppendError::Refused(Refusal::WrongRevision { .. }))), "{again:?}");
    client.append(stream, event("Paid")).await?;
    let read = client.read_stream(stream).collect().await?;
    let kinds: Vec<_> = read.iter().map(|each| each.kind.to_string()).collect();
    assert_eq!(kinds, ["Placed", "Paid"]);
    Ok(())
}
