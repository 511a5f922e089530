//! The drill in which a copy of a region's disks runs beside the original, with the same archive, backup and saved keys.
//!
//! The original must keep writing, and its backup must restore the original.

use anabranch_client::event;
use anabranch_workload::{Sites, Wanted};
use anyhow::{Context, Result, ensure};

use super::hands::Action::*;
use super::operator::Operator;

const PERSON: &str = "person-1";
const SUBJECT: &str = "customer";
const TRIAL: &str = "trial-1";

impl Operator {
    /// Lets the copy append, delete and forget. Then loses all disks, and restores the backup.
    pub(super) async fn run_a_copy(&self) -> Result<usize> {
        let Self { struck, .. } = *self;
        let client = self.client(struck);
        let named = event("Named").payload("Hopper");
        let named = if self.shape.forgets { named.subject(SUBJECT) } else { named };
        self.persist("name", async || Ok(client.append(PERSON, named.clone()).await?)).await?;
        self.pause(2..5).await;

        // A copy of a running region is soon behind its backup, and writes nothing then.
        self.act(struck, self.chance(0.7).then_some(Stop).into_iter().chain([StartStaging])).await;
        let sites = self.hands.staging().context("the copy has not started")?;
        let copy = sites.client(Wanted { home: 0, roams: false, seed: 1 });
        self.pause(3..4).await;
        let tried = copy.append(TRIAL, event("Tried")).await.is_ok();
        if tried {
            drop(copy.forget(SUBJECT).await);
            drop(copy.delete(PERSON).await);
        }
        self.told.lock().has_copy_written = tried;
        self.pause(4..9).await;
        self.act(struck, [Start]).await;
        self.persist("go on", async || Ok(client.append(PERSON, event("Seen")).await?)).await?;
        self.pause(3..6).await;
        self.act(struck, [StopStaging]).await;

        self.lose_everything().await?;
        let client = self.client(struck);
        let read = async |stream| {
            self.persist("read", async || Ok(client.read_stream(stream).collect().await?)).await
        };
        let person = read(PERSON).await?;
        ensure!(
            person.first().is_some_and(|it| it.payload == "Hopper"),
            "the copy has erased {PERSON}"
        );
        ensure!(read(TRIAL).await?.is_empty(), "an event of the copy was restored");
        Ok(struck)
    }
}
